#include "server/snapshot/capture_reader.h"

#include <algorithm>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/clock/clock.h"

namespace paramo {
namespace {

constexpr double kCopyBytesPerSecond = 1e9;
constexpr size_t kMinBatchBytes = size_t{128} << 10;
constexpr size_t kMaxBatchBytes = size_t{4} << 20;

// A batch occupies the strand for about as long as batches wait for it. Small
// requests are then not delayed, and large ones cannot starve the snapshot.
size_t NextBatchBytes(size_t previous, absl::Duration waited) {
  const double matching = absl::ToDoubleSeconds(waited) * kCopyBytesPerSecond;
  const size_t target = static_cast<size_t>(
      std::clamp<double>(matching, kMinBatchBytes, kMaxBatchBytes));
  return (3 * previous + target) / 4;
}

absl::Status ReadUnchangedRows(const CapturedTable& table, RunCaptureStep run,
                               EmitRecords emit) {
  size_t batch_bytes = kMinBatchBytes;
  TableScan scan(batch_bytes, table.range.since);
  PARAMO_RETURN_IF_ERROR(
      run([&](TableCapture& capture) { capture.Begin(scan); }));
  std::string records;
  while (!scan.done()) {
    records.clear();
    PARAMO_RETURN_IF_ERROR(Annotate(scan.Prepare(), "reading evicted rows"));
    const absl::Duration posted = SteadyClock().Now();
    PARAMO_RETURN_IF_ERROR(run([&](TableCapture& capture) {
      batch_bytes = NextBatchBytes(batch_bytes, SteadyClock().Now() - posted);
      capture.CopyRows(scan, records);
    }));
    scan.set_batch_bytes(batch_bytes);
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
