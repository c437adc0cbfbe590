// The cluster state as a server uses it: tables resolved to rules, jobs to
// sync policies. Made once per version, then immutable and shared.
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/clocks.h"
#include "common/base/ids.h"
#include "server/replication/config.h"
#include "server/shard/sessions/ended_sessions.h"
#include "server/sync/policy.h"
#include "server/table/table_config.h"

namespace paramo {

namespace v1 {
class ClusterState;
class EndedSessions;
class Member;
class Sync;
class Table;
}  // namespace v1

class QuotaView;

struct ShardView {
  ShardConfig config;
  std::string address;  // of the primary
};

// One incarnation of a worker. A rank that changed hands has several, in order
// of session.
struct MemberView {
  WorkerId worker = 0;
  SessionId session = kNoSession;
  uint32_t session_epoch = 0;
  WorkerClock first_clock = 0;
  bool left = false;
  WorkerClock left_clock = 0;  // first round without it

  // Whether its first round with or without it is still being decided.
  bool undecided() const {
    return (left ? left_clock : first_clock) == kUndecidedRound;
  }
  bool live() const { return !left && !undecided(); }
  bool gone() const { return left && !undecided(); }
};

struct JobView {
  uint32_t id = 0;
  std::string name;
  SyncSpec sync;
  bool gathering = false;  // some of its first workers have yet to join
  bool over = false;
  std::vector<MemberView> members;

  // The job is over and every member's departure is decided.
  bool ended() const {
    return over &&
           std::all_of(members.begin(), members.end(),
                       [](const MemberView& one) { return one.gone(); });
  }
};

struct ClusterView {
  uint64_t version = 0;
  uint64_t cluster_id = 0;
  uint64_t cluster_incarnation = 0;
  std::vector<ShardView> shards;
  std::map<TableId, std::shared_ptr<const TableConfig>> tables;
  TableId newest_table = 0;  // the highest id ever given
  // The tables that are new, different or gone since the view with version
  // `previous_version`, which is 0 if there is no such view.
  std::vector<TableId> changed_tables;
  uint64_t previous_version = 0;
  std::vector<JobView> jobs;
  // `jobs` lists every live member whose session is not above this one.
  SessionId newest_session = kNoSession;
  EndedSessions ended_sessions;
  absl::Duration session_lease = absl::InfiniteDuration();
  std::shared_ptr<const QuotaView> quotas;  // null if the cluster has none
  // The state as the coordinator sent it, for handing it on.
  std::shared_ptr<const v1::ClusterState> state;

  const TableConfig* FindTable(TableId id) const {
    auto table = tables.find(id);
    return table == tables.end() ? nullptr : table->second.get();
  }
};

// Errors: INVALID_ARGUMENT  a policy that this build cannot keep
absl::StatusOr<SyncSpec> SyncSpecOf(const v1::Sync& proto);
void ToProto(const SyncSpec& spec, v1::Sync& proto);
MemberView MemberViewOf(const v1::Member& proto);
void ToProto(const MemberView& member, v1::Member& proto);
EndedSessions EndedSessionsOf(const v1::EndedSessions& proto);
void ToProto(const EndedSessions& ended, v1::EndedSessions& proto);

// Errors: INVALID_ARGUMENT  a table that this build cannot serve
absl::StatusOr<std::shared_ptr<const TableConfig>> MakeTableConfig(
    const v1::Table& table);

// The view shares the configs of unchanged tables with `previous`, if given.
// Errors: INVALID_ARGUMENT  a table this build cannot serve (unknown rule,
//                           parameter out of range), or a state that is not
//                           one; the message names the table
absl::StatusOr<std::shared_ptr<const ClusterView>> MakeClusterView(
    std::shared_ptr<const v1::ClusterState> state,
    const ClusterView* previous = nullptr);

}  // namespace paramo
