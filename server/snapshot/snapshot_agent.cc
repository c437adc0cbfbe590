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

std::shared_ptr<const CutLimits> LimitsOf(const v1::HoldRequest& request) {
  auto limits = std::make_shared<CutLimits>();
  for (const auto& [id, last] : request.colours()) limits->colours[id] = last;
  for (const auto& [id, open] : request.rounds()) limits->rounds[id] = open;
  if (!request.has_scope()) return limits;
  CutScope& scope = limits->scope.emplace();
  for (const auto& [id, incremental] : request.plan().tables()) {
    scope.tables.push_back(id);
  }
  scope.jobs.assign(request.scope().jobs().begin(),
                    request.scope().jobs().end());
  absl::c_sort(scope.tables);
  absl::c_sort(scope.jobs);
  return limits;
}

bool ShareTables(const CutLimits& a, const CutLimits& b) {
  return !a.scope || !b.scope ||
         absl::c_any_of(a.scope->tables, [&](TableId id) {
           return absl::c_binary_search(b.scope->tables, id);
         });
}

// Adds the sessions whose contributions the hold waits for on this shard.
void AddLaggingMembers(const Shard& shard, const CutLimits& limits,
                       absl::flat_hash_set<SessionId>& sessions) {
  for (const auto& [id, job] : shard.jobs()) {
    if (!limits.MayClose(id, job->policy().open_round())) continue;
    for (const auto& [session, member] : job->members()) {
      sessions.insert(session);
    }
  }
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
  const uint64_t attempt = plan.attempt();
  const std::shared_ptr<const CutLimits> limits = LimitsOf(request);

  MutexLock lock(mu_);
  if (attempt == 0 || writers_.contains(attempt)) {
    return absl::InvalidArgumentError("the attempt id is 0 or was used before");
  }
  if (request.scope().continues() && !holds_.contains(attempt)) {
    return UnknownAttempt();
  }
  // The coordinator of such an attempt has failed or given up.
  EndHoldsIf([&](uint64_t other, const Holding& holding) {
    return other != attempt && ShareTables(*holding.limits, *limits);
  });
  absl::flat_hash_set<SessionId> awaited;
  PARAMO_RETURN_IF_ERROR(ForEachShard(plan, [&](Shard& shard, ShardCut& cut) {
    cut.Hold(attempt, limits);
    AddLaggingMembers(shard, *limits, awaited);
  }));
  for (const auto& [session, colour] : limits->colours) awaited.insert(session);
  if (options_.expedite && !awaited.empty()) options_.expedite(awaited);
  // A second pass gives the admitted records time to commit.
  std::set<uint64_t> versions;
  const ShardCut::SessionFilter wanted(request.wanted_sessions().begin(),
                                       request.wanted_sessions().end());
  absl::Status reported = ForEachShard(plan, [&](Shard&, ShardCut& cut) {
    versions.insert(cut.SettledVersion(attempt));
    cut.Report(plan, reply, request.omit_idle_sessions() ? &wanted : nullptr);
  });
  if (versions.size() == 1 || (limits->scope && !versions.empty())) {
    reply.set_state_version(*versions.begin());
  }
  for (const TableId table : TablesWithUnknownParent(plan)) {
    if (!std::ranges::contains(reply.untracked_tables(), table)) {
      reply.add_untracked_tables(table);
    }
  }
  FaultPoint("server.snapshot.held");
  holds_[attempt] = {limits, options_.clock->Now() + kHoldLease};
  changed_.NotifyAll();
  return reported;
}

absl::Status SnapshotAgent::Cut(const v1::CutRequest& request,
                                v1::CutReply& reply) {
  PARAMO_ASSIGN_OR_RETURN(SnapshotWriter::Options work, PlanWriting(request));

  MutexLock lock(mu_);
  const uint64_t attempt = request.plan().attempt();
  if (!holds_.contains(attempt)) return UnknownAttempt();
  if (!TablesWithUnknownParent(request.plan()).empty()) {
    return absl::AbortedError("the server does not know the parent snapshot");
  }
  PARAMO_ASSIGN_OR_RETURN(work.spool, Spool::Open(options_.data_dir));
  absl::Status status;
  PARAMO_RETURN_IF_ERROR(
      ForEachShard(request.plan(), [&](Shard& shard, ShardCut& cut) {
        work.shards[shard.id()] = {&shard, shard.replica().config().term};
        status.Update(cut.Cut(request, work.spool, work.tables, reply));
        for (const auto& [table, incremental] : request.plan().tables()) {
          if (work.dropped && !shard.table(table)) work.dropped->insert(table);
        }
      }));
  FaultPoint("server.snapshot.captured");
  EndHold(attempt);
  if (work.copies.empty()) {
    for (const auto& [other, writing] : writers_) {
      // Its coordinator has failed. One without an id writes one at a time.
      if (writing.url == request.url() &&
          (writing.writer_id != request.writer_id() ||
           writing.writer_id == 0)) {
        writing.writer->Cancel();
      }
    }
    snapshot_ids_.push_back(request.snapshot_id());
    ++cut_count_;
    if (snapshot_ids_.size() > kSnapshotIdsMax) snapshot_ids_.pop_front();
  }
  // Also after a failure: the writer finishes the captures that have started.
  const auto writer = std::make_shared<SnapshotWriter>(std::move(work));
  writers_[attempt] = {writer, request.url(), request.writer_id(),
                       options_.clock->Now() + kWriteLease};
  changed_.NotifyAll();
  if (!status.ok()) writer->Cancel();
  return status;
}

absl::Status SnapshotAgent::Poll(const v1::AttemptId& request,
                                 v1::PollReply& reply) {
  if (request.attempt() == 0) {
    if (request.list_jobs()) ListJobTables(reply);
    return absl::OkStatus();
  }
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
    EndHold(request.attempt());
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
    const v1::CutRequest& request) {
  SnapshotWriter::Options work;
  work.cpu_share = &cpu_share_;
  work.counters = options_.counters;
  if (request.copies().empty()) {
    PARAMO_RETURN_IF_ERROR(
        CheckStoreLocation(options_.locations, request.url()));
    work.open_store = [allowed = options_.locations, url = request.url()] {
      return OpenAllowedStore(allowed, url);
    };
    work.snapshot_id = request.snapshot_id();
    if (request.skips_dropped_tables()) work.dropped.emplace();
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

void SnapshotAgent::ListJobTables(v1::PollReply& reply) const {
  for (Shard* shard : options_.shards()) {
    RunOn(*shard, [&] {
      if (!shard->serving()) return;
      for (const auto& [id, job] : shard->jobs()) {
        job->written().MergeInto((*reply.mutable_job_tables())[id]);
      }
    });
  }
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
  const auto parent =
      std::find(snapshot_ids_.rbegin(), snapshot_ids_.rend(), plan.parent_id());
  // Counted from 1; 0 if it is unknown.
  const uint64_t parent_cut =
      parent == snapshot_ids_.rend()
          ? 0
          : cut_count_ - static_cast<uint64_t>(parent - snapshot_ids_.rbegin());
  for (const auto& [table, incremental] : plan.tables()) {
    const auto erased = erased_at_.find(table);
    const uint64_t too_old = erased == erased_at_.end() ? 0 : erased->second;
    if (incremental && parent_cut <= too_old) tables.push_back(table);
  }
  return tables;
}

void SnapshotAgent::RequireFullCopy(TableId table) {
  MutexLock lock(mu_);
  erased_at_[table] = cut_count_;
}

void SnapshotAgent::EndHoldsIf(
    absl::FunctionRef<bool(uint64_t, const Holding&)> matches) {
  std::vector<uint64_t> ending;
  for (const auto& [attempt, holding] : holds_) {
    if (matches(attempt, holding)) ending.push_back(attempt);
  }
  for (const uint64_t attempt : ending) EndHold(attempt);
}

void SnapshotAgent::EndHold(uint64_t attempt) {
  if (holds_.erase(attempt) == 0) return;
  for (auto& entry : cuts_) {
    RunOn(*entry.first, [&] { entry.second.Release(attempt); });
  }
}

absl::Duration SnapshotAgent::Expire() {
  const absl::Duration now = options_.clock->Now();
  EndHoldsIf(
      [now](uint64_t, const Holding& held) { return held.expiry <= now; });
  absl::Duration next = absl::InfiniteDuration();
  for (const auto& [attempt, held] : holds_) next = std::min(next, held.expiry);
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
