// Refuses servers that run on a copy of another server's data directory, before
// they can take its place or make the coordinator's store look stale.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <tuple>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "server/coordinator/changes.h"
#include "server/coordinator/placement/liveness.h"
#include "server/coordinator/state_version.h"

namespace paramo {

namespace v1 {
class ClusterState;
class RegisterServerRequest;
class Server;
}  // namespace v1

// A process is a duplicate if one of these holds:
//  1. The holder of its server id still sends heartbeats after it has arrived.
//  2. Its state and one that the same server has accepted are on different
//     branches. A single data directory only ever accepts successors.
//  3. It reports the state of a refused duplicate, which the holder has left.
//  4. It lacks a state that the holder has accepted.
// 3 and 4 do not apply to a directory that is marked as a restored copy.
//
// Owned by the core and used on its thread. `state` is the coordinator's own.
class Duplicates {
 public:
  // The last heartbeats of a crashed process may be handled late, but together.
  // A holder is alive if those that follow a claim span this time.
  static constexpr absl::Duration kOverlapTime = absl::Seconds(1);
  // A refused server exits, so its attempt has to stay visible for a while.
  static constexpr absl::Duration kLinger = absl::Seconds(30);
  // Twice the longest delay with which Kubernetes restarts a failed container.
  static constexpr absl::Duration kRecentTime = absl::Minutes(10);

  // Copies that are older than twice this time fall under rule 4.
  static constexpr absl::Duration kRenewalTime = absl::Minutes(5);

  Duplicates(const Liveness& liveness, const StateVersion& versions,
             Changes& changes)
      : liveness_(liveness), versions_(versions), changes_(changes) {}

  // Returns OK when the registration may proceed. `holder` is the entry of the
  // id that `request` claims, or null.
  // Errors: FAILED_PRECONDITION  it is a duplicate
  //         ALREADY_EXISTS       undecided; the server must keep trying
  //         INVALID_ARGUMENT     its address is malformed
  absl::Status Check(const v1::ClusterState& state, const v1::Server* holder,
                     const v1::RegisterServerRequest& request,
                     absl::Duration now);

  // Publishes a new version every kRenewalTime. Without it, yesterday's copy of
  // a server in a quiet cluster would pass for the original. Also ends the
  // reports of refusals that need no operator any more.
  void Tick(const v1::ClusterState& state, absl::Duration now);

  // A process has registered as `server`, so earlier arrivals prove nothing,
  // and earlier refusals are no longer reported.
  void OnRegistered(uint32_t server);

  // Counts the refusals that an operator should see. One is reported for
  // kLinger, and for up to kRecentTime while its server is down, unless that
  // server registers or is retired.
  size_t CountRecent(absl::Duration now) const;

 private:
  using Process = std::tuple<uint32_t, uint64_t, std::string>;
  // A server id, with the version and run of its directory's last state.
  using Directory = std::tuple<uint32_t, uint64_t, uint64_t>;

  struct Claim {
    absl::Duration arrived_at;
    absl::Duration renewed_at;
    // Of the first heartbeat of the holder that was seen after the arrival.
    std::optional<absl::Duration> holder_heard_at;
  };

  struct Refusal {
    absl::Duration at;  // the last time
    bool is_reported = true;
  };

  static Directory DirectoryOf(const v1::RegisterServerRequest& request);
  // Whether `server` has accepted a state that `seen` does not descend from.
  bool Lacks(const v1::ClusterState& state, const v1::ClusterState& seen,
             uint32_t server) const;
  bool IsFromOtherBranch(const v1::ClusterState& state,
                         const v1::Server* holder,
                         const v1::ClusterState& seen) const;
  bool WasRefused(const v1::ClusterState& state,
                  const v1::RegisterServerRequest& request) const;
  // Returns the time that the holder's heartbeats have spanned since the
  // process began to claim its id, or nothing if there was none.
  std::optional<absl::Duration> NoteClaim(
      const v1::RegisterServerRequest& request, absl::Duration holder_heard_at,
      absl::Duration now);
  absl::Status Refuse(const v1::RegisterServerRequest& request,
                      absl::string_view message, absl::Duration now);

  const Liveness& liveness_;
  const StateVersion& versions_;
  Changes& changes_;
  absl::Duration renewed_at_ =
      absl::InfiniteDuration();      // until the first tick
  std::map<Process, Claim> claims_;  // by id, incarnation and address
  std::map<Directory, Refusal> refused_;
};

}  // namespace paramo
