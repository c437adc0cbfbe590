#include "worker/step/stored/released_survey.h"

#include <algorithm>
#include <numeric>
#include <span>
#include <vector>

#include "common/base/status.h"
#include "common/codec/byte_floats.h"
#include "common/hash/hash128.h"
#include "paramo/records.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

constexpr uint32_t kReleasedDim = 1024;
constexpr size_t kReleasedRowBytes = kBytesPerFloat * kReleasedDim;
constexpr size_t kReleasedCallBytes = 1024 * kReleasedRowBytes;

// The first row of a record; its bytes follow in the next rows.
struct ReleasedHeader {
  uint64_t job = 0;
  uint64_t bytes = 0;
  uint64_t checksum = 0;
};

absl::Status ReadReleasedRows(const Table& table, uint64_t key,
                              std::span<char> bytes) {
  while (!bytes.empty()) {
    const auto part = bytes.first(std::min(kReleasedCallBytes, bytes.size()));
    std::vector<uint64_t> keys((part.size() - 1) / kReleasedRowBytes + 1);
    std::iota(keys.begin(), keys.end(), key);
    std::vector<float> rows(keys.size() * kReleasedDim);
    PARAMO_RETURN_IF_ERROR(FromClient(table.Pull(keys, rows)));
    UnpackBytes(rows, part);
    key += keys.size();
    bytes = bytes.subspan(part.size());
  }
  return absl::OkStatus();
}

}  // namespace

bool IsReleasedSurvey(const Table& table) {
  return table.dim() == kReleasedDim;
}

absl::StatusOr<std::optional<std::string>> ReadReleasedSurvey(
    const Table& table, uint64_t job, SurveyTopic topic, size_t share) {
  const uint64_t key = static_cast<uint64_t>(topic) << 56 | share << 32;
  ReleasedHeader header;
  std::string record;
  absl::Status status = ReadReleasedRows(
      table, key, {reinterpret_cast<char*>(&header), sizeof(header)});
  if (status.ok()) {
    if (header.job != job || header.bytes > kMailboxBytesMax) {
      return std::nullopt;
    }
    record.resize(header.bytes);
    status = ReadReleasedRows(table, key + 1, record);
  }
  if (absl::IsNotFound(status)) return std::nullopt;
  PARAMO_RETURN_IF_ERROR(status);
  if (HashBytes64(record.data(), record.size()) != header.checksum) {
    return std::nullopt;
  }
  return record;
}

}  // namespace paramo
