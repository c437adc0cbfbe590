#include "server/table/table_scan.h"

#include <algorithm>
#include <cstring>
#include <span>
#include <utility>

#include "absl/algorithm/container.h"
#include "common/base/check.h"
#include "common/base/sort_by_key.h"
#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_reader.h"
#include "server/store/row_store.h"

namespace paramo {
namespace {

using Part = TableShard::Part;

constexpr Key kLastKey = ~Key{0};

}  // namespace

TableScan::TableScan(size_t batch_bytes, Lsn since)
    : batch_bytes_(batch_bytes), since_(since) {}

TableScan::~TableScan() = default;

void TableScan::Begin(const TableShard& table, uint64_t old_runs) {
  old_runs_ = old_runs;
  store_ = table.store();
  record_bytes_ = table.format().wide().record_bytes();
  if (since_ == 0) {
    expected_keys_ =
        table.pool(Part::kRows).size() + table.pool(Part::kStubs).size();
  }
  walk_.emplace();
  ListSlice(table);
}

// The records that the walk has missed are evicted, so the runs have them.
void TableScan::ListSlice(const TableShard& table) {
  const size_t slots =
      std::min(batch_bytes_ / sizeof(Key) + 1, RecordWalk::kSliceSlots);
  walk_->Continue(table, slots, [&](Part, const RowHeader& header) {
    if (since_ == 0 || header.lsn > since_) slice_.push_back(header.key);
  });
  if (!walk_->done()) return;
  walk_.reset();
  RefreshRuns(table);
}

void TableScan::BeginStored(const TableShard& table, Key from) {
  store_ = table.store();
  record_bytes_ = table.format().wide().record_bytes();
  from_ = from;
  runs_ = table.stored_runs();
  flushes_settled_ = table.flushes_settled();
  reseek_ = true;
}

// A record that changed after runs_ was taken stays in memory until its flush
// has settled. Returns whether stored_ is outdated.
bool TableScan::RefreshRuns(const TableShard& table) {
  const bool outdated = runs_ == nullptr
                            ? table.has_cold()
                            : flushes_settled_ != table.flushes_settled();
  if (!outdated) return false;
  runs_ = table.stored_runs();
  flushes_settled_ = table.flushes_settled();
  reseek_ = true;
  return true;
}

absl::Status TableScan::Prepare() {
  if (!sorted_) {
    listed_.reserve(expected_keys_ + expected_keys_ / 16);
    listed_.insert(listed_.end(), slice_.begin(), slice_.end());
    slice_.clear();
    if (walk_) return absl::OkStatus();
    SortDistinct(listed_);
    sorted_ = true;
  }
  if (runs_ == nullptr) return absl::OkStatus();
  if (std::exchange(reseek_, false)) {
    std::span<const Run> runs = runs_->runs;
    while (!runs.empty() && runs[0].sequence <= old_runs_)
      runs = runs.subspan(1);
    cursor_ = std::make_unique<RunCursor>(store_->pages(), runs, from_);
    stored_all_ = false;
  } else if (next_stored_ < stored_.rows.size()) {
    return absl::OkStatus();
  }
  stored_.rows.clear();
  stored_.arena.clear();
  next_stored_ = 0;
  while (!stored_all_ && stored_.rows.size() * record_bytes_ < batch_bytes_) {
    PARAMO_ASSIGN_OR_RETURN(const absl::string_view record, cursor_->Next());
    stored_all_ = record.empty();
    if (!stored_all_ && !IsTombstone(record)) stored_.AddRow(0, record);
  }
  return absl::OkStatus();
}

Key TableScan::EndOfBatch() const {
  Key last = kLastKey;
  const size_t end = next_listed_ + batch_bytes_ / record_bytes_;
  if (end < listed_.size()) last = listed_[end];
  if (runs_ != nullptr && !stored_all_) {
    last = std::min(last, stored_.rows.back().key);
  }
  return last;
}

std::optional<Key> TableScan::Take(
    const TableShard& table, absl::FunctionRef<void(absl::string_view)> visit) {
  if (walk_) {
    ListSlice(table);
    return std::nullopt;
  }
  if (RefreshRuns(table)) return std::nullopt;
  const Key last = EndOfBatch();
  std::vector<Key> keys;
  std::vector<absl::string_view> stored;  // empty: only in memory
  for (;;) {
    const bool is_listed =
        next_listed_ < listed_.size() && listed_[next_listed_] <= last;
    const bool is_stored = next_stored_ < stored_.rows.size() &&
                           stored_.rows[next_stored_].key <= last;
    if (!is_listed && !is_stored) break;
    const Key key =
        std::min(is_listed ? listed_[next_listed_] : kLastKey,
                 is_stored ? stored_.rows[next_stored_].key : kLastKey);
    if (is_listed && listed_[next_listed_] == key) ++next_listed_;
    keys.push_back(key);
    stored.emplace_back();
    if (is_stored && stored_.rows[next_stored_].key == key) {
      stored.back() = stored_.Record(stored_.rows[next_stored_++]);
    }
  }
  const RowPool& rows = table.pool(Part::kRows);
  RowFinder finder = rows.Finder(keys, rows.record_bytes());
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    const absl::string_view record =
        row != kNoRow ? rows.Record(row)
                      : table.FindRecord(keys[i]).value_or(stored[i]);
    if (!record.empty()) visit(record);
  }
  done_ = last == kLastKey;
  from_ = last + 1;
  return last;
}

KeyListing::KeyListing(const TableShard& table, Key from, size_t limit,
                       size_t slice_slots)
    : from_(from),
      limit_(limit),
      slice_slots_(slice_slots),
      store_(table.store()) {
  Continue(table);
}

// Selects and allocates here, so that the strand only appends.
void KeyListing::Prepare() {
  if (keys_.size() / 2 > limit_) {
    SortDistinct(keys_);
    if (keys_.size() > limit_) bound_ = keys_[limit_];
    keys_.resize(std::min(keys_.size(), limit_));
  }
  for (std::vector<Key>* keys : {&keys_, &stubs_}) {
    if (keys->capacity() < keys->size() + slice_slots_) {
      keys->reserve(2 * keys->size() + slice_slots_);
    }
  }
}

void KeyListing::Continue(const TableShard& table) {
  // A stub matters only if the store still has a row of its key.
  const RowPool& stubs = table.pool(Part::kStubs);
  const bool needs_stubs = stubs.dirty() + stubs.in_flush() > 0;
  walk_.Continue(table, slice_slots_, [&](Part part, const RowHeader& header) {
    if (header.key < from_ || header.key > bound_) return;
    if (part == Part::kRows) {
      keys_.push_back(header.key);
    } else if (needs_stubs) {
      stubs_.push_back(header.key);
    }
  });
  if (walked() && table.cold(Part::kRows) > 0) runs_ = table.stored_runs();
}

absl::StatusOr<std::vector<Key>> KeyListing::Finish(
    absl::FunctionRef<bool()> stop) {
  PARAMO_CHECK(walked());
  if (runs_ != nullptr) {
    absl::c_sort(stubs_);
    RunCursor cursor(store_->pages(), runs_->runs, from_);
    for (size_t found = 0, read = 0; found < limit_; ++read) {
      PARAMO_ASSIGN_OR_RETURN(const absl::string_view record, cursor.Next());
      if (record.empty()) break;
      if (read > 0 && stop()) {
        next_ = RecordKey(record);
        std::erase_if(keys_, [this](Key key) { return key >= *next_; });
        break;
      }
      if (record.size() <= sizeof(RowHeader) ||
          absl::c_binary_search(stubs_, RecordKey(record))) {
        continue;
      }
      keys_.push_back(RecordKey(record));
      ++found;
    }
  }
  SortDistinct(keys_);
  keys_.resize(std::min(keys_.size(), limit_));
  return std::move(keys_);
}

absl::StatusOr<StoredKeys> FindUnusedSince(const RowStore& store,
                                           const RunSet& runs, Key from,
                                           uint32_t cutoff, size_t limit) {
  constexpr size_t kReadBytes = size_t{8} << 20;
  RunCursor cursor(store.pages(), runs.runs, from);
  StoredKeys found;
  for (size_t bytes = 0;;) {
    PARAMO_ASSIGN_OR_RETURN(const absl::string_view record, cursor.Next());
    if (record.empty()) return found;
    if (bytes >= kReadBytes || found.keys.size() == limit) {
      found.next = RecordKey(record);
      return found;
    }
    bytes += record.size();
    if (IsTombstone(record)) continue;
    RowHeader header{};
    std::memcpy(&header, record.data(), sizeof(header));
    if (header.last_use < cutoff) found.keys.push_back(header.key);
  }
}

}  // namespace paramo
