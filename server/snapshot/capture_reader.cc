#include "server/snapshot/capture_reader.h"

#include <algorithm>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// Copying a batch occupies the strand for about 0.1 ms.
constexpr size_t kBatchBytes = size_t{128} << 10;

absl::Status ReadUnchangedRows(const CapturedTable& table, RunCaptureStep run,
                               EmitRecords emit) {
  TableScan scan(kBatchBytes, table.range.since);
  PARAMO_RETURN_IF_ERROR(
      run([&](TableCapture& capture) { capture.Begin(scan); }));
  std::string records;
  while (!scan.done()) {
    records.clear();
    PARAMO_RETURN_IF_ERROR(Annotate(scan.Prepare(), "reading evicted rows"));
    PARAMO_RETURN_IF_ERROR(
        run([&](TableCapture& capture) { capture.CopyRows(scan, records); }));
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

absl::Status ReadCapture(const CapturedTable& table, const Spool& spool,
                         RunCaptureStep run, EmitRecords emit) {
  uint64_t rows = 0;
  const auto count = [&](absl::string_view records) {
    rows += records.size() / table.record_bytes;
    return emit(records);
  };
  PARAMO_RETURN_IF_ERROR(ReadUnchangedRows(table, run, count));
  PARAMO_RETURN_IF_ERROR(ReadPreImages(spool, run, count));
  if (table.range.since > 0 || rows == table.rows) return absl::OkStatus();
  return absl::InternalError(absl::StrCat(
      "captured ", rows, " rows, but the cut contained ", table.rows));
}

}  // namespace paramo
