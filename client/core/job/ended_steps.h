// Notices a member of a plain bsp job that uses a wrong clock. Servers drop the
// gradients of a step that the member has ended, and acknowledge them.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <string>
#include <utility>

#include "common/base/ids.h"
#include "common/base/mutex.h"

namespace paramo::client {

// A push that fails may end its step on some shards. Those drop its retry,
// which is no loss for the tables that they took the first time.
//
// Life: owned by the member's session. Threads: any.
class EndedSteps {
 public:
  using Section = std::pair<TableId, ShardId>;

  explicit EndedSteps(uint64_t first_clock) : next_(first_clock) {}

  // Call it in the order of the pushes. Returns whether the step was ended
  // before, at least by a push that failed.
  bool OnSend(uint64_t clock, bool ends_step);

  // The results of a push that ends a step. `taken` has the gradients that
  // shards have accepted. With `is_unknown`, they may have any.
  void OnEndFailed(uint64_t clock, std::span<const Section> taken,
                   bool is_unknown);
  void OnEndAcknowledged(uint64_t clock);

  // Whether a failed push of this step may have delivered the section.
  bool WasTaken(uint64_t clock, const Section& section);

  // Returns a hint if a pull at `clock` waits for this member itself, else "".
  std::string ExplainOwnWait(uint64_t clock);

  uint64_t next_clock();

 private:
  struct FailedEnd {
    std::set<Section> taken;
    bool is_unknown = false;
  };

  Mutex mu_;
  uint64_t next_ ABSL_GUARDED_BY(mu_);  // after the last step that was sent
  std::map<uint64_t, FailedEnd> failed_ ABSL_GUARDED_BY(mu_);  // by clock
};

}  // namespace paramo::client
