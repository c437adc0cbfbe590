// A named group of processes that find each other through the coordinator and
// run collectives on host memory over a TCP ring. See
// docs/strategies/collectives.md.
//
//   auto group = Group::Join(*cluster, {.name = "trainers", .size = 4});
//   Status status = (*group)->AllReduce(gradient, gradient, ReduceOp::kMean);
//
// Link paramo::client_collective.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "paramo/cluster.h"
#include "paramo/collective.h"

namespace paramo {
inline namespace sdk {

struct GroupOptions {
  // All members must agree on these. Sizes are at most 256.
  std::string name = {};  // [a-z0-9][a-z0-9._-]{0,127}
  uint32_t size = 1;      // members that the first generation waits for
  uint32_t min_size = 1;  // members that later generations wait for
  uint32_t max_size = 0;  // further joiners wait as spares; 0 = size
  // A silent member aborts its peers' calls within this time; 100 ms to 1 h.
  // 0 = the group's lease. For a new group, that is the coordinator's
  // --worker-lease, or with joins_snapshots at least 1.5 times as much.
  std::chrono::milliseconds lease{0};
  // Snapshots wait for rank 0 to call AwaitSnapshot.
  bool joins_snapshots = false;

  // Members are ranked by this number, then by seniority.
  std::optional<uint32_t> rank = std::nullopt;
  // How long a call waits for live or missing peers without progress.
  std::chrono::milliseconds timeout = std::chrono::minutes(5);
  // Where peers connect. Any address but loopback requires TLS or
  // insecure_listen. With one of those, the default is this host's address on
  // the route to the cluster, and otherwise it is loopback.
  std::string listen = {};
  std::string advertise = {};  // host:port; empty = derived from listen
  bool insecure_listen = false;
  // A waiting call polls this every 20 ms on its own thread. If it returns
  // true, the call fails with CANCELLED and the generation ends.
  std::function<bool()> interrupted = {};
  // Receives a line for every 10 s spent waiting for members.
  std::function<void(const std::string& line)> log = {};

  // Describes this member's model in lines of `name: description`, such as
  // "bias: float32[10]". A joiner with another one is refused before it
  // disturbs the group. An empty signature matches any.
  std::string signature = {};
  // The version of the state that this member brings, as from a checkpoint.
  uint64_t step = 0;

  // For a member that can load the state from storage. If the group's last
  // rank leaves while this member waits for a rank, it starts the group anew.
  // Otherwise Join fails, because the state is gone.
  bool takes_over = false;
  // This member continues an earlier run. The first generation then needs only
  // min_size members once none has arrived for two leases. A spare that takes
  // over always resumes.
  bool resumes = false;
};

// One membership. Ranks are fixed within a generation, which ends when a member
// fails or joins. A thread renews the lease; the destructor leaves the group.
class Group : public Collective {
 public:
  // Waits until this process is part of a generation. The group does not keep a
  // reference to `cluster`.
  // Errors: INVALID_ARGUMENT   an option is invalid, or differs from the
  //                            group's; the message has the difference
  //         DEADLINE_EXCEEDED  the group lacks members, or is full
  //         UNAVAILABLE        a live peer is unreachable
  //         FAILED_PRECONDITION  the last rank left while this member waited
  static Result<std::unique_ptr<Group>> Join(Cluster& cluster,
                                             GroupOptions options);

  // Ends this generation and waits for the next. `step` is the version of this
  // member's state. Members may be a step apart after a failure, so broadcast
  // the state from source() and continue at step().
  // Errors: as Join; FAILED_PRECONDITION  the group ended or was replaced while
  //                                       this member was silent
  virtual Status Reform(uint64_t step) = 0;

  // Returns the subgroup of the ranks that pass the same `color`, in rank
  // order. All ranks call this. Destroy the subgroup before Reform.
  // Errors:  as Collective; a failure in a subgroup ends the whole generation
  // Threads: a subgroup has its own links, so another thread may use it while
  //          the group is in use. `interrupted` must then be thread-safe.
  virtual Result<std::unique_ptr<Collective>> Split(int32_t color) = 0;

  virtual uint64_t generation() const = 0;  // starts at 1
  // The highest step passed to Join or Reform, and a rank that passed it.
  virtual uint64_t step() const = 0;
  virtual uint32_t source() const = 0;

  // ABORTED, with the cause, once the generation has ended. Threads: any.
  virtual Status status() const = 0;

  // Of the completed calls since Join, headers and subgroups included.
  virtual uint64_t bytes_sent() const = 0;

  // With joins_snapshots, rank 0 checks snapshot_pending between steps. If it
  // is true, rank 0 writes the group's state to tables and calls AwaitSnapshot,
  // which returns once the snapshot's contents are fixed, or after 10 s.
  virtual bool snapshot_pending() const = 0;
  virtual void AwaitSnapshot(uint64_t step) = 0;

  // The same in all generations; differs from that of any other group that has
  // had this name.
  virtual uint64_t incarnation() const = 0;

  // While this is set, AllReduce neither compares the ranks' calls first nor,
  // on NCCL, confirms their success. All ranks set and clear it at the same
  // points. They must know that their all-reduces match, and trust the results
  // only after a later collective of another kind has succeeded on the group.
  // Effects: none in a generation with one rank. A failure and Reform clear it.
  //          Leaving while it is set ends the generation.
  virtual void set_agreed(bool /*agreed*/) {}
  virtual bool agreed() const { return false; }
};

}  // namespace sdk
}  // namespace paramo
