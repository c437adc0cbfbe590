// The registry of collective groups. Nothing is stored: after a restart the
// members report their generations. See docs/internals/collectives.md.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/random.h"
#include "server/coordinator/groups/pause_requests.h"

namespace paramo {
namespace v1 {
class GroupSpec;
class PollGroupReply;
class PollGroupRequest;
}  // namespace v1

class Roster;
struct GroupEnding;

// Life: one term of a coordinator. Threads: the coordinator's loop.
class Groups {
 public:
  // Returns the lease of a new group whose first member states none.
  using ChooseLease = std::function<absl::Duration(const v1::GroupSpec&)>;

  // `id` is nonzero and differs from that of every earlier registry. Without
  // `choose_lease`, a group gets the lease_ms of its first member.
  explicit Groups(uint64_t id, ChooseLease choose_lease = {});
  ~Groups();

  // Errors: see rendezvous.proto.
  absl::Status Poll(const v1::PollGroupRequest& request, absl::Duration now,
                    v1::PollGroupReply& response);

  // Removes expired members and empty groups.
  void Tick(absl::Duration now);

  // The coordinator is cut off, so silence counts only from `until` on.
  void ExcuseSilence(absl::Duration now, absl::Duration until);

  // Errors: FAILED_PRECONDITION if the group has members.
  absl::Status CheckIdle(const std::string& name) const;

  // Prevents the silent members of an idle group from continuing it.
  void Forget(const std::string& name);

  // Asks the `covered` groups that join snapshots to save their state and pause
  // until EndPause. Returns them by name, each with its step if it is pausing.
  using Pauses = std::map<std::string, std::optional<uint64_t>>;
  Pauses RequestPause(uint64_t cut,
                      absl::FunctionRef<bool(const std::string&)> covered);
  void EndPause(uint64_t cut) { pauses_.End(cut); }

 private:
  std::unique_ptr<Roster> MakeRoster(v1::GroupSpec spec);
  bool Reinstate(const v1::PollGroupRequest& request, absl::Duration now,
                 std::unique_ptr<Roster>& roster, v1::PollGroupReply& response);
  void Expire(Roster& roster, absl::Duration now);
  GroupEnding* FindEnding(const std::string& name);

  const uint64_t id_;
  const ChooseLease choose_lease_;
  BitGen seeds_;
  PauseRequests pauses_;
  std::map<std::string, std::unique_ptr<Roster>> rosters_;
  // The latest of each name, so that silent members can continue their group.
  std::map<std::string, std::unique_ptr<GroupEnding>> endings_;
};

}  // namespace paramo
