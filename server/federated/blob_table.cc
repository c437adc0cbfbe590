#include "server/federated/blob_table.h"

#include <algorithm>

#include "common/base/status.h"
#include "common/codec/byte_floats.h"

namespace paramo::federated {
namespace {

constexpr size_t kRowsPerCall = 512;  // 8 MiB

}  // namespace

absl::Status StorageStatus(const Status& status) {
  return status.ok() ? absl::OkStatus()
                     : absl::UnavailableError(status.message());
}

void BlobTable::AppendKeys(uint64_t first, size_t rows,
                           std::vector<uint64_t>& keys) {
  for (size_t row = 0; row < rows; ++row) keys.push_back(first + row);
}

absl::StatusOr<BlobTable> BlobTable::Open(Cluster& cluster,
                                          const std::string& name) {
  Result<sdk::Table> table = cluster.OpenTable(name);
  if (table.status().code() == Code::kNotFound) {
    sdk::TableSpec spec;
    spec.name = name;
    spec.dim = kRowValues;
    spec.durability = sdk::Durability::kSynced;
    table = cluster.CreateTable(spec);
  }
  PARAMO_RETURN_IF_ERROR(StorageStatus(table.status()));
  if (table->dim() == kRowValues) return BlobTable(cluster, *table);
  return absl::FailedPreconditionError(
      "table " + name + " exists and does not belong to a federation");
}

absl::Status BlobTable::Write(uint64_t first,
                              std::span<const float> values) const {
  std::vector<float> padded;
  for (; !values.empty(); first += kRowsPerCall) {
    auto part =
        values.first(std::min(values.size(), kRowsPerCall * kRowValues));
    values = values.subspan(part.size());
    std::vector<uint64_t> keys;
    AppendKeys(first, RowsFor(part.size()), keys);
    if (part.size() % kRowValues != 0) {
      padded.reserve(keys.size() * kRowValues);
      padded.assign(part.begin(), part.end());
      padded.resize(keys.size() * kRowValues);
      part = padded;
    }
    PARAMO_RETURN_IF_ERROR(StorageStatus(table_.Assign(keys, part).status()));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<float>> BlobTable::Read(uint64_t first,
                                                   size_t values) const {
  std::vector<uint64_t> keys;
  AppendKeys(first, RowsFor(values), keys);
  std::vector<float> rows;
  PARAMO_RETURN_IF_ERROR(ReadRows(keys, rows));
  rows.resize(values);
  return rows;
}

absl::Status BlobTable::ReadRows(std::span<const uint64_t> keys,
                                 std::vector<float>& rows) const {
  rows.resize(keys.size() * kRowValues);
  for (size_t begin = 0; begin < keys.size(); begin += kRowsPerCall) {
    const size_t count = std::min(kRowsPerCall, keys.size() - begin);
    std::vector<RowCounters> counters(count);
    PullPart part(table_, keys.subspan(begin, count),
                  {&rows[begin * kRowValues], count * kRowValues});
    part.WithState({}, counters);
    PARAMO_RETURN_IF_ERROR(StorageStatus(cluster_->Pull({&part, 1})));
    for (const RowCounters& row : counters) {
      if (row.count > 0) continue;
      return absl::DataLossError("table " + table_.name() + " has lost rows");
    }
  }
  return absl::OkStatus();
}

std::vector<float> BlobTable::Pack(const std::string& message) {
  std::vector<float> words(1 + FloatsForBytes(message.size()));
  words[0] = static_cast<float>(message.size());
  PackBytes<IntegerIn::kBits>(message, std::span(words).subspan(1));
  return words;
}

absl::StatusOr<std::string> BlobTable::ReadMessage(uint64_t first) const {
  PARAMO_ASSIGN_OR_RETURN(std::vector<float> words, Read(first, kRowValues));
  const auto size = static_cast<size_t>(std::clamp(words[0], 0.0F, 0x1p24F));
  if (size > kRowBytes) {
    PARAMO_ASSIGN_OR_RETURN(words, Read(first, 1 + FloatsForBytes(size)));
  }
  std::string message(size, '\0');
  UnpackBytes<IntegerIn::kBits>(std::span(words).subspan(1), message);
  return message;
}

absl::StatusOr<std::vector<uint64_t>> BlobTable::ListKeys() const {
  std::vector<uint64_t> keys;
  RowScanner scanner = table_.Scan();
  for (RowBatch batch;;) {
    const Result<bool> more = scanner.Next(batch);
    PARAMO_RETURN_IF_ERROR(StorageStatus(more.status()));
    if (!*more) return keys;
    keys.insert(keys.end(), batch.keys.begin(), batch.keys.end());
  }
}

absl::Status BlobTable::Delete(std::span<const uint64_t> keys) const {
  while (!keys.empty()) {
    const auto part = keys.first(std::min(keys.size(), 4 * kRowsPerCall));
    PARAMO_RETURN_IF_ERROR(StorageStatus(table_.Delete(part).status()));
    keys = keys.subspan(part.size());
  }
  return absl::OkStatus();
}

}  // namespace paramo::federated
