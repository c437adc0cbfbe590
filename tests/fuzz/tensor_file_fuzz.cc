// The input is a safetensors, .npz or .npy file. Once it is open, only the
// members of an archive can still turn out to be damaged.
#include "common/tensor_file/tensor_file.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(tensor_file, const uint8_t* data, size_t size) {
  const std::string bytes = paramo::fuzz::Input(data, size).Rest();
  const paramo::fuzz::MemoryFile memory(bytes);
  const auto file = paramo::TensorFile::Open(memory.path());
  if (!file.ok()) {
    PARAMO_CHECK(absl::IsDataLoss(file.status()) ||
                 absl::IsInvalidArgument(file.status()));
    return 0;
  }
  const auto origin = paramo::ReadExportOrigin(file->metadata());
  PARAMO_CHECK(origin.ok() || absl::IsDataLoss(origin.status()));
  if (origin.ok() && origin->has_value()) {
    const paramo::TensorMetadata written = (*origin)->ToMetadata();
    PARAMO_CHECK(paramo::MetadataFromJson(paramo::MetadataToJson(written)) ==
                 written);
  }
  for (const paramo::ArrayHeader& array : file->arrays()) {
    if (!array.is_float() && !array.is_integer()) continue;
    std::vector<float> values(std::min<uint64_t>(array.elements, 1 << 16));
    auto reader = file->Read(array);
    PARAMO_CHECK((reader.ok() && reader->Read(absl::MakeSpan(values)).ok()) ||
                 bytes.starts_with("PK"));
  }
  return 0;
}
