// Decides which servers and links make no progress, from the waits that servers
// and clients report (docs/internals/failover.md). A pure state machine:
// reports and time in, verdicts out.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <utility>

#include "absl/time/time.h"
#include "server/coordinator/placement/suspicion.h"

namespace paramo {

// In order of severity. The values are those of v1::Sickness.
enum class Sickness { kNone, kIsolated, kUnreached, kStalled };

// The waits in one heartbeat.
struct ProgressNews {
  absl::Duration waited;  // for the server's own resources
  std::string cause;
  bool starting = false;
  std::map<uint32_t, absl::Duration> peers;  // for any response, by server
};

// The judgement of one server that is up.
struct ServerVerdict {
  Sickness sickness = Sickness::kNone;
  std::string cause;
  bool on_probation = false;
  std::set<uint32_t> broken_links;  // the servers at their other ends

  friend bool operator==(const ServerVerdict&, const ServerVerdict&) = default;
};

// Owned by ReplicaSets. Reports take effect in the next Tick.
//
// Invariants
//   1. A server is stalled only if at least half of the others are much faster.
//   2. A wait counts against a link only while both of its ends are well.
//   3. Clients convict a server only while they complain about at most half.
class ProgressJudge {
 public:
  struct Presence {
    bool answers = true;  // the coordinator's probes
    bool holds = true;    // some replica, so it shares the cluster's load
  };
  using Servers = std::map<uint32_t, Presence>;  // those that are up

  explicit ProgressJudge(const ProgressTimes& times) : times_(times) {}

  void OnReport(uint32_t server, const ProgressNews& news, absl::Duration now);
  // `from` has waited this long for `to` to make progress.
  void OnLinkWait(uint32_t from, uint32_t to, absl::Duration waited);
  // A client has failed to reach the server for this long.
  void OnUnreachable(uint32_t server, absl::Duration waited,
                     absl::Duration now);

  void Tick(const Servers& up, absl::Duration now);
  bool needs_tick() const { return !servers_.empty() || !links_.empty(); }

  // ---- Reading, as of the last Tick -----------------------------------------

  // Leaves out the servers that are well.
  const std::map<uint32_t, ServerVerdict>& verdicts() const {
    return verdicts_;
  }
  Sickness SicknessOf(uint32_t server) const;
  bool IsSick(uint32_t server) const {
    return SicknessOf(server) != Sickness::kNone;
  }
  bool IsOnProbation(uint32_t server) const;
  bool IsBroken(uint32_t a, uint32_t b) const;
  bool IsLinkOnProbation(uint32_t a, uint32_t b) const;
  bool HasLinkOnProbation() const;
  // Whether one of the server's links has a score, but no verdict yet.
  bool HasUndecidedLink(uint32_t server) const {
    return undecided_.contains(server);
  }
  // Whether a server or link without a verdict has had a long wait lately. A
  // takeover may then be imminent, or not yet complete.
  bool HasFreshEvidence() const;
  // Whether the server's own condition explains why a peer has waited this
  // long for it.
  bool Explains(uint32_t server, absl::Duration waited) const;
  // The same, from its present wait alone and not from a verdict.
  bool IsWaiting(uint32_t server, absl::Duration waited) const;
  // Whether `server` is the likelier cause of a failing link to `peer`: within
  // the last `age`, a client or a third server had trouble reaching it, and any
  // such trouble of `peer` is clearly older.
  bool IsLikelierCutOff(uint32_t server, uint32_t peer,
                        absl::Duration age) const;

 private:
  struct ServerRecord {
    explicit ServerRecord(const ProgressTimes& times)
        : stall(times), reach(times), isolation(times) {}

    Suspicion stall;
    Suspicion reach;
    Suspicion isolation;
    absl::Duration own_wait;     // the longest since the last Tick
    absl::Duration client_wait;  // likewise
    std::string reported_cause;
    std::string cause;  // of the stall, as of its verdict
    // The latest notable own wait; infinite for a server that is starting.
    absl::Duration last_wait;
    absl::Duration waited_at = -absl::InfiniteDuration();
    absl::Duration complained_at = -absl::InfiniteDuration();  // by a client
  };
  struct LinkRecord {
    explicit LinkRecord(const ProgressTimes& times) : suspicion(times) {}

    Suspicion suspicion;
    absl::Duration wait;  // the longest since the last Tick
    absl::Duration waited_at = -absl::InfiniteDuration();  // of a counted wait
  };
  using Link = std::pair<uint32_t, uint32_t>;  // ascending

  ServerRecord& RecordOf(uint32_t server);
  const LinkRecord* FindLink(uint32_t a, uint32_t b) const;
  absl::Duration FindLatestTrouble(uint32_t server, uint32_t ignored) const;
  bool IsWell(const Servers& up, uint32_t server) const;
  void JudgeStalls(const Servers& up);
  bool IsSlowerThanOthers(const Servers& up, uint32_t server) const;
  void JudgeReach(const Servers& up);
  // Returns the ends of the broken links that had a long wait since the last
  // Tick.
  std::set<uint32_t> JudgeLinks(const Servers& up);
  bool IsIsolated(const Servers& up, uint32_t server) const;
  void ListServerVerdicts(const Servers& up);
  void ForgetOldRecords();

  ProgressTimes times_;
  absl::Duration now_;
  absl::Duration evidence_at_ = -absl::InfiniteDuration();
  std::map<uint32_t, ServerRecord> servers_;
  std::map<Link, LinkRecord> links_;
  std::map<uint32_t, ServerVerdict> verdicts_;
  std::set<uint32_t> undecided_;
};

}  // namespace paramo
