#include "paramo/takeover.h"

#include <map>
#include <memory>

#include "absl/strings/str_cat.h"
#include "client/core/calls/errors.h"
#include "client/core/core.h"
#include "common/base/clocks.h"
#include "common/routing/routing.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo {
inline namespace sdk {
namespace {

// Higher than the epoch of any session that the coordinator opens.
constexpr uint32_t kFenceEpoch = uint32_t{1} << 31;

JobSessions SessionsOf(const v1::JobState& job) {
  JobSessions found = {.job = job.id(), .members = {}};
  for (const v1::Member& member : job.members()) {
    found.members.push_back(
        {.session = member.session(),
         .rank = member.worker(),
         .live = !member.left(),
         .gone = member.left() && member.left_clock() != kUndecidedRound});
  }
  return found;
}

}  // namespace

JobSessions KnownJobSessions(Cluster& cluster, const std::string& job) {
  JobSessions found;
  cluster.core().view().ReadState([&](const v1::ClusterState& state) {
    for (const v1::JobState& listed : state.jobs()) {
      if (listed.name() == job) found = SessionsOf(listed);
    }
  });
  return found;
}

Result<JobSessions> FetchJobSessions(Cluster& cluster, const std::string& job) {
  client::Core& core = cluster.core();
  const auto report = core.control().DescribeStoredJob(job, core.Deadline({}));
  if (!report.ok()) {
    return client::FromAbsl(report.status(),
                            absl::StrCat("describe job ", job));
  }
  std::map<uint32_t, uint32_t> silent_ms;
  for (const v1::WorkerReport& worker : (*report)->workers()) {
    silent_ms[worker.worker()] = worker.silent_ms();
  }
  JobSessions found = SessionsOf((*report)->state());
  for (JobSession& member : found.members) {
    if (member.live) member.silent_ms = silent_ms[member.rank];
    member.silent = member.silent_ms > (*report)->spec().lease_ms() / 2;
  }
  return found;
}

uint64_t OwnSession(Cluster& cluster) {
  const auto session = cluster.core().OpenedSession();
  return session == nullptr ? 0 : session->id();
}

// A shard that has already ended the session refuses the fence. That would
// cancel the rest of a call, so each shard gets its own.
Status FenceSession(Cluster& cluster, uint64_t session, const Table& table,
                    std::span<const uint64_t> keys) {
  std::vector<Future<Result<PushAck>>> fences;
  fences.reserve(keys.size());
  for (size_t i = 0; i < keys.size(); ++i) {
    PushPart part(table, keys.subspan(i, 1), {});
    part.AsDelete();
    fences.push_back(
        cluster.core().Push({&part, 1}, {},
                            std::make_shared<client::Session>(
                                session, kFenceEpoch, cluster.shard_count()),
                            {}));
  }
  Status result;
  for (auto& fence : fences) {
    const Status status = fence.get().status();
    if (!status.ok() && status.code() != Code::kFailedPrecondition) {
      result = status;
    }
  }
  return result;
}

std::vector<uint32_t> ShardsOfKeys(uint32_t table,
                                   std::span<const uint64_t> keys,
                                   uint32_t shard_count) {
  std::vector<uint32_t> shards;
  shards.reserve(keys.size());
  for (const uint64_t key : keys) {
    shards.push_back(ShardOf(table, key, shard_count));
  }
  return shards;
}

}  // namespace sdk
}  // namespace paramo
