// The input is a file of torch.save, or the pickle inside one.
#include <string>

#include "common/tensor_file/pickle.h"
#include "common/tensor_file/torch_file.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(torch_file, const uint8_t* data, size_t size) {
  const std::string input = paramo::fuzz::Input(data, size).Rest();
  const absl::Status scanned = paramo::ScanTorchFile(input).status();
  PARAMO_CHECK(scanned.ok() || absl::IsDataLoss(scanned));
  if (const auto pickle = paramo::ParsePickle(input); pickle.ok()) {
    PARAMO_CHECK(pickle->root < pickle->nodes.size());
    for (const paramo::PickleNode& node : pickle->nodes) {
      for (const size_t item : node.items) {
        PARAMO_CHECK(item < pickle->nodes.size());
      }
    }
  }
  return 0;
}
