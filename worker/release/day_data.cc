#include "worker/release/day_data.h"

#include <algorithm>
#include <filesystem>
#include <system_error>

#include "common/base/status.h"
#include "common/hash/hash128.h"

namespace paramo {
namespace {

constexpr uint64_t kDaySamples = 32;
constexpr uint64_t kDaySampleBytesMax = 128 * 1024;

absl::Status CheckIsNoPipe(const DataFile& file) {
  std::error_code ignored;
  if (file.bytes > 0 || file.s3 != nullptr ||
      std::filesystem::is_regular_file(file.path, ignored)) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(
      file.path + ": `release` cannot read a day from a pipe; give a file");
}

// `offset` counts the bytes of all files. The sample ends with its file.
absl::Status AddDaySample(const std::vector<DataFile>& files, uint64_t offset,
                          std::vector<char>& buffer, Hasher128& hasher) {
  auto file = files.begin();
  for (; offset >= file->bytes; ++file) offset -= file->bytes;
  PARAMO_ASSIGN_OR_RETURN(const auto source, ByteSource::Open(*file));
  PARAMO_ASSIGN_OR_RETURN(const size_t bytes,
                          source->Read(offset, absl::MakeSpan(buffer)));
  hasher.Update(buffer.data(), bytes);
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<uint64_t> IdentifyDayData(const std::vector<DataFile>& files) {
  Hasher128 hasher;
  uint64_t total = 0;
  for (const DataFile& file : files) {
    PARAMO_RETURN_IF_ERROR(CheckIsNoPipe(file));
    hasher.Update(&file.bytes, sizeof file.bytes);
    total += file.bytes;
  }
  if (total == 0) return hasher.Digest().low;
  std::vector<char> buffer(
      std::min(kDaySampleBytesMax, total / kDaySamples + 1));
  for (uint64_t sample = 0; sample < kDaySamples; ++sample) {
    const uint64_t offset =
        (total - buffer.size()) * sample / (kDaySamples - 1);
    PARAMO_RETURN_IF_ERROR(AddDaySample(files, offset, buffer, hasher));
  }
  return hasher.Digest().low;
}

}  // namespace paramo
