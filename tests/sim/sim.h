// A seeded simulation of replicated shards: the real Replica and ReplicaSets
// over a simulated network, disks, processes and clients, in virtual time. One
// seed is one run, and always the same run.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "server/replication/seeded_bugs.h"

namespace paramo::sim {

using Micros = int64_t;  // virtual time
inline constexpr Micros kMilli = 1000;
inline constexpr Micros kSecond = 1000 * kMilli;

// Negative controls: one switched on per run. The replica's own exist only in
// the build with PARAMO_SEEDED_BUGS; the others are of the simulated world.
struct Bugs {
  SeededBugs replica;
  bool promote_lagging = false;   // the coordinator promotes a learner
  bool transfer_lagging = false;  // an orderly transfer goes to a learner
  bool restart_unproven = false;  // an incarnation outlives lost data
  bool trust_restarted = false;   // a fence accepts an older disk
  bool doubt_forgotten = false;   // the end of any run proves a disk complete
  bool dedup_by_applied = false;  // a pending push is not seen as appended
  bool sessions_lost = false;     // a new primary knows no sessions
  bool session_reused = false;    // a new client counts from 1 again
  bool replay_dedups = false;     // a restart asks which pushes it has seen
  bool cut_unstored = false;  // below what is not stored: an open round, say
  bool sync_retried = false;  // the second sync counts, after one failed
  bool waits_unreported = false;  // the coordinator has only its probes
  bool no_probation = false;      // a server is trusted as soon as it is quiet
  bool release_unmarked = false;  // a released session looks like a new one
  bool release_revives = false;   // an exception brings an expired session back
};

struct Options {
  uint64_t seed = 0;
  Bugs bugs;
  // Starts with a GrayPhase, and uses the product's default times. Only in such
  // a run do servers and clients report their waits; in the others they behave
  // like those of release 0.4.0.
  bool gray = false;
  // Sessions are released, and pushes of ended ones arrive late; see Leases.
  bool leases = false;
  // Servers also return on earlier copies of their disks; see OlderDisks.
  bool older_disks = false;
  // One history in place of the random faults; see LateReplica.
  bool late_replica = false;
  Micros faults_for = 5 * kSecond;
  Micros heal_for = 30 * kSecond;  // at most; progress ends it
  bool trace = false;
};

struct Result {
  std::vector<std::string> violations;
  std::map<std::string, uint64_t> faults;    // injected, by kind
  std::map<std::string, uint64_t> progress;  // what was done, by kind
  // The longest wait of a push in each gray failure, by kind.
  std::map<std::string, std::vector<Micros>> pauses;
  Micros healed_after = 0;

  uint64_t fault_count() const {
    uint64_t count = 0;
    for (const auto& [kind, n] : faults) count += n;
    return count;
  }
};

// Stops at the first violation.
Result Run(const Options& options);

}  // namespace paramo::sim
