// A round whose close record is applied, on its way into the rows. Rows are
// independent, so those that pulls wait for can go first.
//
//   close record -> for each pull: Select, ApplySelected, gather
//                -> response -> Finish -> the shard's next task
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "server/shard/rounds/round_mean.h"
#include "server/shard/shard_job.h"

namespace paramo {

// Until Finish, nothing may change or evict a row of the shard, or read one
// that was not selected and applied. Threads: the shard's strand.
class ClosedRound {
 public:
  // `lsn` is that of the close record.
  ClosedRound(Round round, WorkerClock clock, Lsn lsn,
              const JobContext& context);

  // False if Finish must come at once: its memory is outside the budget, or the
  // order of its rows decides which of them a nearly full table still takes.
  bool may_wait() const {
    return mean_.charged() &&
           most_rows_ + mean_.rows() <= kRowsPerShardTableMax;
  }
  size_t rows() const { return mean_.rows(); }  // at most
  // The last record before this round that changed the table.
  Lsn NewestLsnBefore(const TableShard& table) const;

  // See RoundMean::Select.
  void Select(TableId table, std::span<const Key> keys, uint32_t* places) {
    mean_.Select(table, keys, places);
  }
  // Applies the selected rows, and replaces each of `places` with the number
  // that the update found for its row, or kNoRow. Until Finish, those can serve
  // as RowLookup::known.
  void ApplySelected(std::span<uint32_t> places);
  void Finish();

 private:
  void Apply(uint32_t* found);

  const JobContext context_;
  const WorkerClock clock_;
  const Lsn lsn_;
  uint64_t most_rows_ = 0;  // of any of its tables; set while mean_ is made
  RoundMean mean_;
};

}  // namespace paramo
