#include "server/snapshot/shard_cut.h"

#include <algorithm>
#include <utility>

#include "paramo/v1/snapshot.pb.h"
#include "server/shard/holds.h"

namespace paramo {
namespace {

// Rounds without members or contributions do not count: a shard that missed the
// last step of a job's only worker never closes that round.
WorkerClock UnappliedRound(const ShardJob& job) {
  const SyncPolicy& policy = job.policy();
  WorkerClock round = job.rounds().first();
  for (const auto& [worker, member] : policy.members()) {
    round = std::min(round, std::max(member.first, policy.open_round()));
  }
  return round;
}

bool MayHaveWritten(const WrittenTables& written, const CutLimits& limits) {
  return !limits.scope || written.MayContainAny(limits.scope->tables);
}

void ReportJob(const ShardJob& job, const CutLimits& limits,
               v1::HoldReply& reply) {
  const bool first = !reply.jobs().contains(job.id());
  const auto lowest = [first](WorkerClock others, WorkerClock own) {
    return first ? own : std::min(others, own);
  };
  v1::HoldReply::Job& out = (*reply.mutable_jobs())[job.id()];
  out.set_open_round(std::max(out.open_round(), job.policy().open_round()));
  out.set_unapplied_round(lowest(out.unapplied_round(), UnappliedRound(job)));
  out.set_finished_steps(
      lowest(out.finished_steps(), job.policy().VisibleClock()));
  if (MayHaveWritten(job.written(), limits)) out.set_involved(true);
}

}  // namespace

void ShardCut::Hold(uint64_t attempt, std::shared_ptr<const CutLimits> limits) {
  const auto [held, is_new] = holds_.try_emplace(attempt);
  if (is_new) held->second.last_before = shard_.replica().last();
  held->second.limits = std::move(limits);
  ApplyHolds();
}

void ShardCut::Release(uint64_t attempt) {
  if (holds_.erase(attempt) > 0) ApplyHolds();
}

void ShardCut::ApplyHolds() {
  std::shared_ptr<const CutLimits> list;
  for (const auto& [attempt, held] : holds_) {
    if (list == nullptr) {
      list = held.limits;
      continue;
    }
    auto first = std::make_shared<CutLimits>(*held.limits);
    first->next = std::move(list);
    list = std::move(first);
  }
  shard_.SetHold(std::move(list));
}

uint64_t ShardCut::SettledVersion(uint64_t attempt) {
  const auto found = holds_.find(attempt);
  if (found == holds_.end()) return 0;
  Held& held = found->second;
  if (!shard_.serving() || shard_.replica().applied() < held.last_before) {
    return 0;
  }
  // The coordinator checks whether a later state has changed the scope.
  const uint64_t earlier = held.limits->scope ? held.version : 0;
  return held.version = std::max(earlier, shard_.served_version());
}

void ShardCut::ReportSessions(const CutLimits& limits,
                              const SessionFilter* wanted,
                              v1::HoldReply& reply) const {
  for (const auto& [id, session] : shard_.state().sessions()) {
    if (session.last() == 0) continue;  // only reserved or fenced
    if (session.idle() && wanted != nullptr && !wanted->contains(id)) {
      reply.set_omitted_sessions(true);
      continue;
    }
    const JobMember* member = shard_.jobs().MemberOf(id);
    if (member != nullptr && member->job->has_rounds()) continue;
    v1::HoldReply::Session& out = (*reply.mutable_sessions())[id];
    out.set_sections(out.sections() + static_cast<uint32_t>(session.last()));
    if (!std::ranges::contains(out.colours(), session.colour())) {
      out.add_colours(session.colour());
    }
    // The calls that reached an idle session are over, complete or not.
    if ((!session.idle() && MayHaveWritten(session.written(), limits)) ||
        (member != nullptr && IsInScope(limits, *member->job))) {
      out.set_involved(true);
    }
  }
  for (const wire::SectionHeader& push : shard_.ListHeldPushes()) {
    if (!limits.Admits(push)) continue;
    (*reply.mutable_sessions())[push.session].set_blocked(true);
  }
}

void ShardCut::Report(const v1::CapturePlan& plan, v1::HoldReply& reply,
                      const SessionFilter* wanted) const {
  const CutLimits& limits = *holds_.at(plan.attempt()).limits;
  ReportSessions(limits, wanted, reply);
  for (const auto& [id, job] : shard_.jobs()) ReportJob(*job, limits, reply);
  const Lsn since = plan.shards().at(shard_.id());
  for (const auto& [table, incremental] : plan.tables()) {
    if (incremental && !Tracks(table, since) &&
        !std::ranges::contains(reply.untracked_tables(), table)) {
      reply.add_untracked_tables(table);
    }
  }
}

absl::Status ShardCut::Cut(const v1::CutRequest& request,
                           const std::shared_ptr<Spool>& spool,
                           std::vector<CapturedTable>& tables,
                           v1::CutReply& reply) {
  const uint64_t attempt = request.plan().attempt();
  const uint64_t version = SettledVersion(attempt);
  if (version == 0 || version < request.state_version() ||
      (version > request.state_version() &&
       !holds_.at(attempt).limits->scope)) {
    return absl::AbortedError("the cluster state changed during the cut");
  }
  std::erase_if(trackers_,
                [](const auto& entry) { return entry.second.expired(); });
  const Lsn since = request.plan().shards().at(shard_.id());
  const Lsn cut = shard_.replica().applied();
  v1::ManifestShard& position = (*reply.mutable_shards())[shard_.id()];
  position.set_history(shard_.replica().history());
  position.set_lsn(cut);
  for (const auto& [id, incremental] : request.plan().tables()) {
    TableShard* table = shard_.mutable_table(id);
    if (table == nullptr && request.skips_dropped_tables()) continue;
    if (table == nullptr || (incremental && !Tracks(id, since))) {
      return absl::AbortedError("a table changed during the cut");
    }
    tables.push_back(Capture(*table, {incremental ? since : 0, cut}, spool));
    const RowLayout& layout = table->format().wide();
    v1::CutReply::Table& totals = (*reply.mutable_tables())[id];
    totals.set_rows(totals.rows() + tables.back().rows);
    totals.set_slot_floats((layout.record_bytes() - layout.slots_offset()) /
                           sizeof(float));
  }
  return absl::OkStatus();
}

bool ShardCut::Tracks(TableId table, Lsn since) const {
  const auto found = trackers_.find(table);
  const std::shared_ptr<TableTracker> tracker =
      found == trackers_.end() ? nullptr : found->second.lock();
  return tracker != nullptr && tracker->Tracks(since) &&
         since <= shard_.replica().applied();
}

CapturedTable ShardCut::Capture(TableShard& table, LsnRange range,
                                const std::shared_ptr<Spool>& spool) {
  const TableId id = table.config().id;
  std::shared_ptr<TableTracker> tracker = trackers_[id].lock();
  if (tracker == nullptr) {
    trackers_[id] = tracker = std::make_shared<TableTracker>(table, range.cut);
    table.SetObserver(tracker);
  }
  return {.table = id,
          .shard = shard_.id(),
          .range = range,
          .record_bytes = table.format().wide().record_bytes(),
          .rows = table.rows() +
                  (table.config().admit_after > 1 ? table.pending_keys() : 0),
          .deletions = range.since == 0 ? DeletionLog() : tracker->deletions(),
          .capture = tracker->Capture(range, spool)};
}

}  // namespace paramo
