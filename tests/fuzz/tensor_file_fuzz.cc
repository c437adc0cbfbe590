// The input is a safetensors, .npz or .npy file. Once it is open, only the
// members of an archive can still turn out to be damaged.
#include <span>

#include "client/import/scales.h"
#include "common/tensor_file/tensor_file.h"
#include "tests/fuzz/fuzz_input.h"

namespace {

// Reads the arrays whose names end with `suffix` as parts, with their scales.
void ReadScaledParts(const std::string& path, const paramo::TensorFile& file,
                     const char* suffix, bool is_archive) {
  std::vector<paramo::client::ImportPart> arrays;
  std::vector<paramo::client::ImportPart> parts;
  for (const paramo::ArrayHeader& array : file.arrays()) {
    if (array.elements > 1 << 16) return;
    arrays.push_back({path, array});
    if (array.name.ends_with(suffix)) parts.push_back({path, array});
  }
  if (!paramo::client::CheckParts(parts).ok()) return;
  absl::Status status = paramo::client::FindScales(parts, arrays);
  if (status.ok()) {
    status = paramo::client::FindLargestMagnitude(parts).status();
  }
  PARAMO_CHECK(status.ok() || absl::IsInvalidArgument(status) || is_archive);
}

}  // namespace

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
    PARAMO_CHECK((reader.ok() && reader->Read(std::span(values)).ok()) ||
                 bytes.starts_with("PK"));
  }
  for (const char* suffix : {"weight", "values"}) {
    ReadScaledParts(memory.path(), *file, suffix, bytes.starts_with("PK"));
  }
  return 0;
}
