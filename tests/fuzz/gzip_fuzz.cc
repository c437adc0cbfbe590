// A file, plain or gzip, read in steps; the last byte says how long they are.
// Oracle: any steps give the same bytes or the same failure, and what is not
// compressed comes as it lies.
#include "tests/fuzz/fuzz_input.h"
#include "worker/data/files/file_kind.h"
#include "worker/data/files/input_file.h"

namespace paramo {
namespace {

// Reads no more of a bomb than this; below the step of one read.
constexpr size_t kReadMax = 16 << 10;

absl::StatusOr<std::string> ReadInSteps(const std::string& path, size_t step) {
  auto file = InputFile::Open(ByteSource::Open(path).value());
  if (!file.ok()) return file.status();
  std::string all;
  std::vector<char> buffer(step);
  while (all.size() < kReadMax) {
    // Not a byte further, whatever the step: damage may begin there.
    const size_t bytes = std::min(step, kReadMax - all.size());
    auto got = (*file)->ReadSome(bytes, buffer.data());
    if (!got.ok()) return got.status();
    PARAMO_CHECK(*got <= bytes);
    all.append(buffer.data(), *got);
    if (*got == 0) break;
  }
  return all;
}

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(gzip, const uint8_t* data, size_t size) {
  using namespace paramo;
  fuzz::Input input(data, size);
  const size_t step = 1 + input.Choice(256);
  const std::string bytes = input.Rest();
  const fuzz::MemoryFile file(bytes);
  auto in_steps = ReadInSteps(file.path(), step);
  auto at_once = ReadInSteps(file.path(), kReadMax);
  PARAMO_CHECK(in_steps.ok() == at_once.ok());
  if (!in_steps.ok()) {
    PARAMO_CHECK(absl::IsDataLoss(in_steps.status()));
    return 0;
  }
  PARAMO_CHECK(*in_steps == *at_once);
  if (!IsCompressed(bytes)) PARAMO_CHECK(*at_once == bytes.substr(0, kReadMax));
  return 0;
}
