#include "server/snapshot/snapshot_agent.h"

#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/service/blocking_method.h"
#include "server/service/run_on.h"

namespace paramo {
namespace {

// How long a hold and a writer outlive the coordinator's last request.
constexpr absl::Duration kHoldLease = absl::Seconds(1);
constexpr absl::Duration kWriteLease = absl::Seconds(15);

constexpr absl::Duration kPollWait = absl::Milliseconds(50);

absl::Status UnknownAttempt() {
  return absl::AbortedError("the snapshot attempt has expired on the server");
}

}  // namespace

SnapshotAgent::SnapshotAgent(Options options)
    : options_(std::move(options)), watchdog_([this] { Watch(); }) {}

SnapshotAgent::~SnapshotAgent() {
  calls_.WaitForNone();
  {
    MutexLock lock(mu_);
    stopping_ = true;
    changed_.NotifyAll();
  }
  watchdog_.join();
}

SideService SnapshotAgent::Service() {
  return {"paramo.v1.SnapshotAgent",
          {BlockingMethod("Hold", this, &SnapshotAgent::Hold, calls_),
           BlockingMethod("Cut", this, &SnapshotAgent::Cut, calls_),
           BlockingMethod("Poll", this, &SnapshotAgent::Poll, calls_),
           BlockingMethod("Cancel", this, &SnapshotAgent::Cancel, calls_)}};
}

absl::Status SnapshotAgent::Hold(const v1::HoldRequest& request,
                                 v1::HoldReply& reply) {
  const v1::CapturePlan& plan = request.plan();
  auto limits = std::make_shared<CutLimits>();
  for (const auto& [id, last] : request.colours()) limits->colours[id] = last;
  for (const auto& [id, open] : request.rounds()) limits->rounds[id] = open;

  MutexLock lock(mu_);
  if (plan.attempt() == 0 || writers_.contains(plan.attempt())) {
    return absl::InvalidArgumentError("the attempt id is 0 or was used before");
  }
  if (attempt_ != plan.attempt()) EndAttempt();
  attempt_ = plan.attempt();
  PARAMO_RETURN_IF_ERROR(
      ForEachShard(plan, [&](Shard&, ShardCut& cut) { cut.Hold(limits); }));
  // A second pass gives the admitted records time to commit.
  std::set<uint64_t> versions;
  PARAMO_RETURN_IF_ERROR(ForEachShard(plan, [&](Shard&, ShardCut& cut) {
    versions.insert(cut.SettledVersion());
    cut.Report(plan, reply);
  }));
  if (versions.size() == 1) reply.set_state_version(*versions.begin());
  ExpireAfter(kHoldLease);
  return absl::OkStatus();
}

absl::Status SnapshotAgent::Cut(const v1::CutRequest& request,
                                v1::CutReply& reply) {
  SnapshotWriter::Options work;
  PARAMO_ASSIGN_OR_RETURN(work.store,
                          OpenAllowedStore(options_.locations, request.url()));
  work.snapshot_id = request.snapshot_id();
  work.counters = options_.counters;

  MutexLock lock(mu_);
  if (attempt_ == 0 || attempt_ != request.plan().attempt() ||
      writers_.contains(attempt_)) {
    return UnknownAttempt();
  }
  PARAMO_ASSIGN_OR_RETURN(work.spool, Spool::Open(options_.data_dir));
  absl::Status status;
  PARAMO_RETURN_IF_ERROR(
      ForEachShard(request.plan(), [&](Shard& shard, ShardCut& cut) {
        work.shards[shard.id()] = {&shard, shard.replica().config().term};
        status.Update(cut.Cut(request, work.spool, work.tables, reply));
      }));
  ReleaseShards();
  // Also after a failure: the writer finishes the captures that have started.
  writers_[attempt_] = std::make_shared<SnapshotWriter>(std::move(work));
  ExpireAfter(kWriteLease);
  if (!status.ok()) EndAttempt();
  return status;
}

absl::Status SnapshotAgent::Poll(const v1::AttemptId& request,
                                 v1::PollReply& reply) {
  if (request.attempt() == 0) return absl::OkStatus();
  std::shared_ptr<SnapshotWriter> writer;
  {
    MutexLock lock(mu_);
    const auto found = writers_.find(request.attempt());
    if (found == writers_.end()) return UnknownAttempt();
    writer = found->second;
    if (attempt_ == request.attempt()) ExpireAfter(kWriteLease);
  }
  return writer->Poll(kPollWait, reply);
}

absl::Status SnapshotAgent::Cancel(const v1::AttemptId& request,
                                   v1::AttemptId& reply) {
  {
    MutexLock lock(mu_);
    if (attempt_ == request.attempt()) EndAttempt();
  }
  // The coordinator deletes the chunks next, so give the writer time to stop.
  v1::PollReply unused;
  Poll(request, unused).IgnoreError();
  reply = request;
  return absl::OkStatus();
}

absl::Status SnapshotAgent::ForEachShard(const v1::CapturePlan& plan,
                                         ShardStep step) {
  const std::vector<Shard*> shards = options_.shards();
  for (const auto& [id, since] : plan.shards()) {
    if (id < shards.size()) continue;
    return absl::AbortedError(absl::StrCat("shard ", id, " is not loaded"));
  }
  for (const auto& [id, since] : plan.shards()) {
    Shard& shard = *shards[id];
    ShardCut& cut = cuts_.try_emplace(&shard, shard).first->second;
    RunOn(shard, [&] { step(shard, cut); });
  }
  return absl::OkStatus();
}

void SnapshotAgent::ExpireAfter(absl::Duration time) {
  expiry_ = options_.clock->Now() + time;
  changed_.NotifyAll();
}

void SnapshotAgent::ReleaseShards() {
  for (auto& entry : cuts_) {
    RunOn(*entry.first, [&] { entry.second.Release(); });
  }
}

void SnapshotAgent::EndAttempt() {
  if (std::exchange(attempt_, 0) == 0) return;
  ReleaseShards();
  for (const auto& [attempt, writer] : writers_) writer->Cancel();
  std::erase_if(writers_,
                [](const auto& entry) { return entry.second->finished(); });
}

void SnapshotAgent::Watch() {
  MutexLock lock(mu_);
  while (!stopping_) {
    const absl::Duration left = expiry_ - options_.clock->Now();
    if (left > absl::ZeroDuration()) {
      changed_.WaitFor(mu_, left);
    } else {
      EndAttempt();
      changed_.Wait(mu_);
    }
  }
}

}  // namespace paramo
