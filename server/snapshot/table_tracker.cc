#include "server/snapshot/table_tracker.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "common/store/runs/run.h"

namespace paramo {
namespace {

// An increment reads all evicted rows if its parent is more cuts ago.
constexpr size_t kRunMarksMax = 64;

// 16 bytes per deletion make 2 bytes per row, and at most 16 per row in memory.
// More deletions than this between
// two snapshots make the second one a full copy of the table.
uint64_t DeletionsMax(const TableShard& table) {
  return std::max<uint64_t>(1024,
                            std::min(table.rows() / 8, table.resident_rows()));
}

}  // namespace

std::weak_ptr<TableCapture> TableTracker::Capture(
    LsnRange range, std::shared_ptr<Spool> spool) {
  std::erase_if(captures_, [](const auto& old) { return old->finished(); });
  const uint64_t old_runs = RunsUpTo(range.since);
  MarkStoredRuns(range.cut);
  return captures_.emplace_back(std::make_shared<TableCapture>(
      table_, range, old_runs, std::move(spool)));
}

// A mark stays true, because a merged run has the sequence of its newest input.
void TableTracker::MarkStoredRuns(Lsn cut) {
  if (table_.store() == nullptr) return;
  const std::shared_ptr<const RunSet> runs = table_.stored_runs();
  run_marks_[std::max(cut, runs->newest_lsn)] = runs->newest_sequence();
  if (run_marks_.size() > kRunMarksMax) run_marks_.erase(run_marks_.begin());
}

uint64_t TableTracker::RunsUpTo(Lsn since) const {
  const auto later = run_marks_.upper_bound(since);
  return since == 0 || later == run_marks_.begin() ? 0
                                                   : std::prev(later)->second;
}

void TableTracker::BeforeChange(absl::string_view record) {
  for (const auto& capture : captures_) capture->BeforeChange(record);
}

void TableTracker::ChangeSkipped() {
  for (const auto& capture : captures_) capture->ChangeSkipped();
}

void TableTracker::BeforeDelete(absl::string_view record, Lsn lsn) {
  BeforeChange(record);
  RowHeader header;
  std::memcpy(&header, record.data(), sizeof(header));
  while (deletions_.size() >= DeletionsMax(table_)) {
    tracked_since_ = deletions_.ForgetOldest();
  }
  deletions_.Add(header.key, lsn);
}

}  // namespace paramo
