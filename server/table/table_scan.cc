#include "server/table/table_scan.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "absl/algorithm/container.h"
#include "common/base/status.h"
#include "server/store/row_store.h"
#include "server/store/runs/record.h"
#include "server/store/runs/run_reader.h"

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
    listed_.reserve(table.pool(Part::kRows).size() +
                    table.pool(Part::kStubs).size());
  }
  for (const Part part : {Part::kRows, Part::kStubs}) {
    const RowPool& pool = table.pool(part);
    pool.ForEach([&](uint32_t row) {
      const RowHeader& header = pool.Header(row);
      if (since_ == 0 || header.lsn > since_) listed_.push_back(header.key);
    });
  }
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
  if (!std::exchange(sorted_, true) && !absl::c_is_sorted(listed_)) {
    absl::c_sort(listed_);
  }
  if (runs_ == nullptr) return absl::OkStatus();
  if (std::exchange(reseek_, false)) {
    absl::Span<const Run> runs = runs_->runs;
    while (!runs.empty() && runs[0].sequence <= old_runs_)
      runs.remove_prefix(1);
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

KeyListing::KeyListing(const TableShard& table, Key from, size_t limit)
    : from_(from), limit_(limit), store_(table.store()) {
  Key bound = kLastKey;
  const RowPool& rows = table.pool(Part::kRows);
  rows.ForEach([&](uint32_t row) {
    const Key key = rows.Header(row).key;
    if (key < from || key > bound) return;
    keys_.push_back(key);
    if (keys_.size() / 2 <= limit) return;
    const auto nth = keys_.begin() + static_cast<ptrdiff_t>(limit);
    absl::c_nth_element(keys_, nth);
    bound = *nth;
    keys_.resize(limit);
  });
  if (table.cold(Part::kRows) == 0) return;
  runs_ = table.stored_runs();
  const RowPool& stubs = table.pool(Part::kStubs);
  stubs.ForEach([&](uint32_t stub) {
    const Key key = stubs.Header(stub).key;
    if (from <= key && key <= bound) stubs_.push_back(key);
  });
}

absl::StatusOr<std::vector<Key>> KeyListing::Finish(
    absl::FunctionRef<bool()> stop) {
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
  absl::c_sort(keys_);
  keys_.erase(std::unique(keys_.begin(), keys_.end()), keys_.end());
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
