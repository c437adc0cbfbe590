// The contributions of open rounds.
#pragma once

#include <cstdint>
#include <limits>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "common/base/ids.h"
#include "server/shard/rounds/key_numbers.h"
#include "server/shard/section_task.h"

namespace paramo {

// The rows of one table in a contribution.
struct ContributedRows {
  TableId table = 0;
  std::span<const Key> keys;
  std::span<const float* const> rows;  // as Codec::Floats takes them
  size_t row_bytes = 0;
  const Codec* codec = &F32();  // of rows
  double lr_scale = 1;
  std::shared_ptr<uint8_t[]> seams = nullptr;
};

// One pushed section of a step, rows encoded: as it arrived, or as RoundMemory
// has moved it.
struct Contribution {
  uint32_t examples = 0;
  std::vector<ContributedRows> parts;
  std::shared_ptr<RequestData> data;  // owns keys, rows and their bytes
  size_t bytes = 0;                   // of keys and rows
  std::optional<uint32_t> crc32c;     // of them, where they lie in a file
  // Memory for grouping its keys. Without it they are grouped at the close.
  BudgetCharge grouping;
  std::vector<uint32_t> numbers;  // in Round::keys, of all parts' keys

  size_t CountKeys() const;
};

// What one worker gave to one round.
struct WorkerStep {
  std::vector<Contribution> contributions;  // in sequence order
  uint32_t examples = 0;                    // of the step; set by its end
  bool ended = false;
};

struct Round {
  std::map<WorkerId, WorkerStep> steps;
  KeyNumbers keys;  // may include those of discarded steps

  // Fills contribution.numbers, unless that is done.
  void Group(Contribution& contribution);
};

// One job's open rounds on one shard. Used on the shard's strand.
class RoundBuffer {
 public:
  void Add(WorkerClock clock, WorkerId worker, Contribution contribution);
  void End(WorkerClock clock, WorkerId worker, uint32_t examples);

  // The worker is gone: its complete steps before round `first_without` stay,
  // everything else of it is discarded. Returns how many contributions that
  // were.
  size_t DropWorker(WorkerId worker, WorkerClock first_without);

  // Removes a round, which may be empty.
  Round Take(WorkerClock round);

  const std::map<WorkerClock, Round>& rounds() const { return rounds_; }
  size_t bytes() const { return bytes_; }  // of all contributions
  // The first round that something is kept for; the highest number if none.
  WorkerClock first() const {
    return rounds_.empty() ? std::numeric_limits<WorkerClock>::max()
                           : rounds_.begin()->first;
  }

 private:
  void Forget(const WorkerStep& step);

  std::map<WorkerClock, Round> rounds_;
  size_t bytes_ = 0;
};

}  // namespace paramo
