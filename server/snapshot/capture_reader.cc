#include "server/snapshot/capture_reader.h"

#include <algorithm>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// Copying a batch occupies the strand for about 0.1 ms.
constexpr size_t kBatchBytes = size_t{128} << 10;

absl::Status AppendColdRows(const CapturedTable& table, const RowStore& store,
                            const std::vector<Key>& keys, RunCaptureStep run,
                            std::string& records) {
  if (keys.empty()) return absl::OkStatus();
  std::vector<RowId> ids;
  ids.reserve(keys.size());
  for (const Key key : keys) ids.push_back({table.table, table.shard, key});
  std::vector<absl::StatusOr<std::string>> rows(keys.size());
  store.MultiGet(ids, [&](size_t i, const auto& row) {
    rows[i] = absl::StatusOr<std::string>(row);
  });
  absl::flat_hash_set<Key> unchanged;
  PARAMO_RETURN_IF_ERROR(run(
      [&](TableCapture& capture) { unchanged = capture.TakeUnchangedCold(); }));
  for (size_t i = 0; i < keys.size(); ++i) {
    if (!unchanged.contains(keys[i])) continue;
    if (!rows[i].ok() || rows[i]->size() != table.record_bytes) {
      return absl::DataLossError(absl::StrCat(
          "cannot read evicted row ", keys[i], ": ",
          rows[i].ok() ? "wrong size" : rows[i].status().message()));
    }
    if (table.range.Wrote(rows[i]->data())) records += *rows[i];
  }
  return absl::OkStatus();
}

absl::Status ReadUnchangedRows(const CapturedTable& table,
                               const RowStore& store, RunCaptureStep run,
                               EmitRecords emit) {
  std::vector<Key> keys;
  PARAMO_RETURN_IF_ERROR(
      run([&](TableCapture& capture) { keys = capture.ListKeys(); }));
  if (!std::is_sorted(keys.begin(), keys.end())) {
    std::sort(keys.begin(), keys.end());
  }
  const size_t batch = std::max<size_t>(1, kBatchBytes / table.record_bytes);
  std::string records;
  for (size_t first = 0; first < keys.size(); first += batch) {
    records.clear();
    std::vector<Key> cold;
    PARAMO_RETURN_IF_ERROR(run([&](TableCapture& capture) {
      cold = capture.CopyRows(absl::MakeConstSpan(keys).subspan(first, batch),
                              records);
    }));
    PARAMO_RETURN_IF_ERROR(AppendColdRows(table, store, cold, run, records));
    PARAMO_RETURN_IF_ERROR(emit(records));
  }
  return absl::OkStatus();
}

absl::Status ReadPreImages(const Spool& spool, RunCaptureStep run,
                           EmitRecords emit) {
  absl::StatusOr<TableCapture::PreImages> saved;
  PARAMO_RETURN_IF_ERROR(
      run([&](TableCapture& capture) { saved = capture.Finish(); }));
  PARAMO_RETURN_IF_ERROR(saved.status());
  std::string records;
  for (const Spool::Extent& extent : saved->spooled) {
    PARAMO_RETURN_IF_ERROR(spool.Read(extent, records));
    PARAMO_RETURN_IF_ERROR(emit(records));
  }
  return emit(saved->buffered);
}

}  // namespace

absl::Status ReadCapture(const CapturedTable& table, const RowStore& store,
                         const Spool& spool, RunCaptureStep run,
                         EmitRecords emit) {
  uint64_t rows = 0;
  const auto count = [&](absl::string_view records) {
    rows += records.size() / table.record_bytes;
    return emit(records);
  };
  PARAMO_RETURN_IF_ERROR(ReadUnchangedRows(table, store, run, count));
  PARAMO_RETURN_IF_ERROR(ReadPreImages(spool, run, count));
  if (table.range.since > 0 || rows == table.rows) return absl::OkStatus();
  return absl::InternalError(absl::StrCat(
      "captured ", rows, " rows, but the cut contained ", table.rows));
}

}  // namespace paramo
