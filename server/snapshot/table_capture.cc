#include "server/snapshot/table_capture.h"

#include <algorithm>

#include "common/base/status.h"

namespace paramo {
namespace {

// At most 3 % of the table, and enough to amortize a write.
size_t BufferBytesFor(const TableShard& table) {
  return std::min<size_t>(table.resident_bytes() / 32, size_t{64} << 10);
}

Key KeyOf(absl::Span<const uint8_t> record) {
  Key key = 0;
  std::memcpy(&key, record.data(), sizeof(key));
  return key;
}

}  // namespace

TableCapture::TableCapture(const TableShard& table, LsnRange range,
                           std::shared_ptr<Spool> spool)
    : table_(table),
      range_(range),
      buffer_bytes_(BufferBytesFor(table)),
      spool_(std::move(spool)) {}

void TableCapture::BeforeChange(absl::Span<const uint8_t> record) {
  just_saved_.reset();
  if (spool_ == nullptr) return;
  const Key key = KeyOf(record);
  if (IsPassed(key) && cold_.erase(key) == 0) return;
  if (!range_.Wrote(record.data())) return;
  // Spooling first keeps this row in the buffer for ChangeSkipped.
  if (saved_.buffered.size() + record.size() > buffer_bytes_) SpoolBuffer();
  saved_.buffered.reserve(buffer_bytes_);
  saved_.buffered.append(reinterpret_cast<const char*>(record.data()),
                         record.size());
  just_saved_ = key;
}

// The row keeps its lsn, so the reader or a later change will find it.
void TableCapture::ChangeSkipped() {
  if (!just_saved_) return;
  saved_.buffered.resize(saved_.buffered.size() -
                         table_.layout().record_bytes());
  if (IsPassed(*just_saved_)) cold_.insert(*just_saved_);
  just_saved_.reset();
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

std::vector<Key> TableCapture::ListKeys() const {
  std::vector<Key> keys;
  const auto add = [&keys](Key key) { keys.push_back(key); };
  if (range_.since == 0) keys.reserve(table_.rows() + table_.pending_keys());
  if (table_.resident_rows() < table_.rows()) {
    table_.ForEachKey(add);
  } else {
    table_.ForEachRow([&](absl::Span<const uint8_t> record) {
      if (range_.Wrote(record.data())) add(KeyOf(record));
    });
  }
  table_.ForEachPendingKey(add);
  return keys;
}

std::vector<Key> TableCapture::CopyRows(absl::Span<const Key> keys,
                                        std::string& records) {
  const size_t record_bytes = table_.layout().record_bytes();
  // A separate loop lets the cache misses of the lookups overlap.
  std::vector<const void*> resident(keys.size());
  for (size_t i = 0; i < keys.size(); ++i) resident[i] = table_.Find(keys[i]);
  for (size_t i = 0; i < keys.size(); ++i) {
    const void* row = resident[i];
    if (row == nullptr && table_.IsCold(keys[i])) {
      cold_.insert(keys[i]);
    } else if (row == nullptr) {  // deleted, or awaiting admission
      row = table_.ReadRecord(keys[i]).data();
    }
    if (row != nullptr && range_.Wrote(row)) {
      records.append(static_cast<const char*>(row), record_bytes);
    }
  }
  passed_ = keys.back();
  return {cold_.begin(), cold_.end()};
}

absl::StatusOr<TableCapture::PreImages> TableCapture::Finish() {
  spool_ = nullptr;
  cold_.clear();
  PreImages saved = std::exchange(saved_, {});
  PARAMO_RETURN_IF_ERROR(error_);
  return saved;
}

}  // namespace paramo
