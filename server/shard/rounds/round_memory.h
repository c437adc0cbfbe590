// Where the contributions to open rounds lie: as they came, while that leaves
// half of the budget for requests free; beyond it, in a file (rule 5.4).
//
// N workers may hold N gradients of the whole model on its servers, for as long
// as the slowest of them computes.
#pragma once

#include "absl/status/status.h"
#include "common/mem/budget.h"
#include "server/shard/rounds/round.h"
#include "server/store/round_file.h"

namespace paramo {

// One of a server, for all its shards, which it outlives. Threads: any.
class RoundMemory {
 public:
  // `file` may be null: then all of it stays as it came.
  RoundMemory(Budget& held, RoundFile* file) : held_(held), file_(file) {}

  // Whether a contribution of `bytes` may come: not when it would be the other
  // half that it takes.
  bool HasRoom(size_t bytes) const;

  // Takes a contribution in: moves it to the file if it has to. What was
  // committed is kept in any case.
  void Keep(Contribution& contribution);

  // Whether what `round` has is what was taken in. Errors: DATA_LOSS
  static absl::Status Check(const RoundBuffer& rounds, WorkerClock round);

  // Whether three quarters of the budget for requests are in use.
  bool IsNearlyFull() const { return held_.held() > held_.bytes_max() / 4 * 3; }

 private:
  void Spill(Contribution& contribution);
  bool IsHalfFull() const { return held_.held() > held_.bytes_max() / 2; }

  Budget& held_;
  RoundFile* const file_;
};

}  // namespace paramo
