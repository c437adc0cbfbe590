// Decides whether held shards form a consistent cut, and what they must still
// apply if not. See docs/internals/snapshots.md.
#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "absl/time/time.h"
#include "common/base/ids.h"

namespace paramo {
namespace v1 {
class HoldReply;
}

// A client that sends no more of a partly applied push for this long counts as
// dead. It is several times the longest retry delay of a live one.
inline constexpr absl::Duration kStalledAfter = absl::Seconds(5);

struct CutLevel {
  // The limits of the next hold; only for sessions and jobs that lag.
  std::map<SessionId, uint32_t> colours;
  std::map<uint32_t, WorkerClock> rounds;
  // Sessions with a partly applied push that are no longer waited for.
  std::vector<SessionId> stalled;
  // By job: the first step that the cut does not contain in full.
  std::map<uint32_t, WorkerClock> clocks;
  uint64_t missing_sections = 0;  // of the sessions in `colours`

  bool consistent() const { return colours.empty() && rounds.empty(); }
};

// A pure state machine. It remembers lagging sessions across snapshots, so a
// dead client delays only the first one.
class Leveler {
 public:
  // `reports` cover every shard once. `now` is steady time.
  CutLevel Assess(const std::vector<v1::HoldReply>& reports,
                  absl::Duration now);

  // Restarts the timeouts: a server was unreachable or overloaded, which blocks
  // live clients.
  void ExcuseDelay();

 private:
  struct Lag {
    uint32_t sections = 0;
    absl::Duration since;
    bool stalled = false;
  };

  std::map<SessionId, Lag> lagging_;
};

}  // namespace paramo
