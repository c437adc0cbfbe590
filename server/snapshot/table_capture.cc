#include "server/snapshot/table_capture.h"

#include <algorithm>

#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "server/table/admission.h"

namespace paramo {
namespace {

// At most 3 % of the table, and enough to amortize a write.
size_t BufferBytesFor(const TableShard& table) {
  return std::min<size_t>(table.resident_bytes() / 32, size_t{64} << 10);
}

}  // namespace

TableCapture::TableCapture(const TableShard& table, LsnRange range,
                           uint64_t old_runs, std::shared_ptr<Spool> spool)
    : table_(table),
      range_(range),
      old_runs_(old_runs),
      buffer_bytes_(BufferBytesFor(table)),
      admit_after_(table.config().admit_after),
      spool_(std::move(spool)) {}

void TableCapture::BeforeChange(absl::string_view record) {
  just_saved_ = false;
  if (spool_ == nullptr || IsPassed(RecordKey(record)) ||
      !range_.Wrote(record.data())) {
    return;
  }
  // Spooling first keeps this row in the buffer for ChangeSkipped.
  if (saved_.buffered.size() + table_.format().wide().record_bytes() >
      buffer_bytes_) {
    SpoolBuffer();
  }
  saved_.buffered.reserve(buffer_bytes_);
  just_saved_ =
      AppendToSnapshot(table_.format(), record, admit_after_, saved_.buffered);
}

// The row keeps its lsn, so the reader or a later change will find it.
void TableCapture::ChangeSkipped() {
  if (!std::exchange(just_saved_, false)) return;
  saved_.buffered.resize(saved_.buffered.size() -
                         table_.format().wide().record_bytes());
}

// A failure fails the snapshot, never the push.
void TableCapture::SpoolBuffer() {
  if (saved_.buffered.empty()) return;
  const absl::StatusOr<Spool::Extent> extent = spool_->Append(saved_.buffered);
  saved_.buffered.clear();
  if (extent.ok()) return saved_.spooled.push_back(*extent);
  error_ = extent.status();
  spool_ = nullptr;
}

void TableCapture::CopyRows(TableScan& scan, std::string& records) {
  const std::optional<Key> passed =
      scan.Take(table_, [&](absl::string_view record) {
        if (range_.Wrote(record.data())) {
          AppendToSnapshot(table_.format(), record, admit_after_, records);
        }
      });
  if (passed) passed_ = passed;
}

absl::StatusOr<TableCapture::PreImages> TableCapture::Finish() {
  finished_ = true;
  spool_ = nullptr;
  PreImages saved = std::exchange(saved_, {});
  PARAMO_RETURN_IF_ERROR(error_);
  return saved;
}

}  // namespace paramo
