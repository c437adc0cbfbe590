#include "server/snapshot/snapshot_agent.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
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

// A snapshot whose parent is older than this many others is written in full.
constexpr size_t kSnapshotIdsMax = 1 << 16;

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
  if (held_attempt_ != plan.attempt()) EndHold();
  held_attempt_ = plan.attempt();
  PARAMO_RETURN_IF_ERROR(
      ForEachShard(plan, [&](Shard&, ShardCut& cut) { cut.Hold(limits); }));
  // A second pass gives the admitted records time to commit.
  std::set<uint64_t> versions;
  PARAMO_RETURN_IF_ERROR(ForEachShard(plan, [&](Shard&, ShardCut& cut) {
    versions.insert(cut.SettledVersion());
    cut.Report(plan, reply);
  }));
  if (versions.size() == 1) reply.set_state_version(*versions.begin());
  for (const TableId table : TablesWithUnknownParent(plan)) {
    if (!absl::c_linear_search(reply.untracked_tables(), table)) {
      reply.add_untracked_tables(table);
    }
  }
  FaultPoint("server.snapshot.held");
  hold_expiry_ = options_.clock->Now() + kHoldLease;
  changed_.NotifyAll();
  return absl::OkStatus();
}

absl::Status SnapshotAgent::Cut(const v1::CutRequest& request,
                                v1::CutReply& reply) {
  PARAMO_ASSIGN_OR_RETURN(SnapshotWriter::Options work, PlanWriting(request));

  MutexLock lock(mu_);
  const uint64_t attempt = request.plan().attempt();
  if (attempt == 0 || attempt != held_attempt_) return UnknownAttempt();
  if (!TablesWithUnknownParent(request.plan()).empty()) {
    return absl::AbortedError("the server does not know the parent snapshot");
  }
  PARAMO_ASSIGN_OR_RETURN(work.spool, Spool::Open(options_.data_dir));
  absl::Status status;
  PARAMO_RETURN_IF_ERROR(
      ForEachShard(request.plan(), [&](Shard& shard, ShardCut& cut) {
        work.shards[shard.id()] = {&shard, shard.replica().config().term};
        status.Update(cut.Cut(request, work.spool, work.tables, reply));
      }));
  FaultPoint("server.snapshot.captured");
  EndHold();
  if (work.copies.empty()) {
    for (const auto& [other, writing] : writers_) {
      // Its coordinator has failed or given up.
      if (writing.url == request.url()) writing.writer->Cancel();
    }
    snapshot_ids_.push_back(request.snapshot_id());
    if (snapshot_ids_.size() > kSnapshotIdsMax) snapshot_ids_.pop_front();
  }
  // Also after a failure: the writer finishes the captures that have started.
  const auto writer = std::make_shared<SnapshotWriter>(std::move(work));
  writers_[attempt] = {writer, request.url(),
                       options_.clock->Now() + kWriteLease};
  changed_.NotifyAll();
  if (!status.ok()) writer->Cancel();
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
    writer = found->second.writer;
    found->second.expiry = options_.clock->Now() + kWriteLease;
  }
  return writer->Poll(kPollWait, reply);
}

absl::Status SnapshotAgent::Cancel(const v1::AttemptId& request,
                                   v1::AttemptId& reply) {
  {
    MutexLock lock(mu_);
    if (held_attempt_ == request.attempt()) EndHold();
    const auto found = writers_.find(request.attempt());
    if (found != writers_.end()) found->second.writer->Cancel();
  }
  // The coordinator deletes the chunks next, so give the writer time to stop.
  v1::PollReply unused;
  Poll(request, unused).IgnoreError();
  reply = request;
  return absl::OkStatus();
}

absl::StatusOr<SnapshotWriter::Options> SnapshotAgent::PlanWriting(
    const v1::CutRequest& request) const {
  SnapshotWriter::Options work;
  work.counters = options_.counters;
  if (request.copies().empty()) {
    PARAMO_RETURN_IF_ERROR(
        CheckStoreLocation(options_.locations, request.url()));
    work.open_store = [allowed = options_.locations, url = request.url()] {
      return OpenAllowedStore(allowed, url);
    };
    work.snapshot_id = request.snapshot_id();
    return work;
  }
  work.cluster = options_.cluster;
  for (const v1::TableCopy& copy : request.copies()) {
    work.copies[copy.source_id()] = {copy.target(), copy.moments()};
  }
  for (const auto& [table, incremental] : request.plan().tables()) {
    if (work.copies.contains(table)) continue;
    return absl::InvalidArgumentError("a table of the copy has no target");
  }
  return work;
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

std::vector<TableId> SnapshotAgent::TablesWithUnknownParent(
    const v1::CapturePlan& plan) const {
  std::vector<TableId> tables;
  if (absl::c_linear_search(snapshot_ids_, plan.parent_id())) return tables;
  for (const auto& [table, incremental] : plan.tables()) {
    if (incremental) tables.push_back(table);
  }
  return tables;
}

void SnapshotAgent::EndHold() {
  if (std::exchange(held_attempt_, 0) == 0) return;
  for (auto& entry : cuts_) {
    RunOn(*entry.first, [&] { entry.second.Release(); });
  }
}

absl::Duration SnapshotAgent::Expire() {
  const absl::Duration now = options_.clock->Now();
  if (hold_expiry_ <= now) EndHold();
  absl::Duration next =
      held_attempt_ == 0 ? absl::InfiniteDuration() : hold_expiry_;
  std::erase_if(writers_, [now](const auto& entry) {
    return entry.second.expiry <= now && entry.second.writer->finished();
  });
  for (auto& [attempt, writing] : writers_) {
    if (writing.expiry <= now) {
      writing.writer->Cancel();
      writing.expiry = now + kWriteLease;
    }
    next = std::min(next, writing.expiry);
  }
  return next - now;
}

void SnapshotAgent::Watch() {
  MutexLock lock(mu_);
  while (!stopping_) {
    changed_.WaitFor(mu_, std::min(Expire(), absl::Hours(1)));
  }
  // All at once, so that their waits for hung stores overlap.
  for (const auto& [attempt, writing] : writers_) writing.writer->Cancel();
}

}  // namespace paramo
