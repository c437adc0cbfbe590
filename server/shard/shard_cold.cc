// Rows that only the store has, of tables with a memory budget.
//
//   push, pull:  rows in memory? -> held there until the request is done
//                `-> ticket -> read on another thread -> handled again
//   record:      the same before it is applied: nobody holds its rows yet on a
//                backup, and in a replay. Those behind it wait.
//   eviction:    after whatever the strand has done, a few hundred rows at a
//                time: rows that the store has as they are, not held, not used
//                lately
//
// Which rows are in memory changes nothing that is pulled, stored or compared.
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/wire/request.h"
#include "paramo/v1/log_record.pb.h"
#include "server/shard/push_record.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

bool HasDirtyStubs(const ShardTables& tables) {
  for (const auto& [id, table] : tables) {
    if (table->pool(TableShard::Part::kStubs).dirty() > 0) return true;
  }
  return false;
}

}  // namespace

// ---- Holding rows -----------------------------------------------------------

// Rows that the rule is about to change. task.fetch tells whether they have to
// be waited for; those that are there are held meanwhile.
Refusal Shard::HoldPushedRows(SectionTask& task) {
  const bool waited = std::exchange(task.fetch, 0) != 0;
  // A contribution needs its rows when its round closes.
  if (jobs_.Admit(task.header()) != Admission::kApply) return {};
  for (TablePart& part : task.parts) {
    TableShard* table = tables_.Find(part.table());
    if (part.rejected() || table == nullptr || !table->budgeted()) continue;
    const Refusal lost = cold_.HoldFor(*table, part, waited);
    if (lost.refused() && !RejectsAlone(task, part, lost)) return lost;
  }
  return cold_.Load(task);
}

// Returns whether all rows are in memory. If not, the task waits or is refused.
bool Shard::HoldPulledRows(SectionTask* task, bool waited) {
  FinishRound();
  for (TablePart& part : task->parts) {
    TableShard& table = *tables_.Find(part.table());
    if (!table.budgeted()) continue;
    const Refusal lost = cold_.HoldFor(table, part, waited);
    if (!lost.refused()) continue;
    RefusePart(task, part, lost);
    return false;
  }
  const Refusal refusal = cold_.Load(*task);
  if (!refusal.refused() && task->fetch == 0) return true;
  refusal.refused() ? Refuse(task, refusal) : WaitForRows(task);
  return false;
}

void Shard::WaitForRows(SectionTask* task) {
  const Refusal refusal = cold_.Wait(task);
  if (refusal.refused()) Refuse(task, refusal);
}

// ---- Records ----------------------------------------------------------------

bool Shard::IsBacklogged() const {
  return applied_ < replica_->committed() &&
         replica_->unapplied_bytes() > evictor_.unapplied_bytes_max();
}

// Records without rows, and deletes, still commit on a full disk.
bool Shard::HasRoomFor(const Record& record) const {
  if (record.kind() != RecordKind::kPush || options_.port->CheckDisk().ok()) {
    return true;
  }
  const auto section = wire::ParseSection(record.payload);
  return section.ok() && (section->keys.size == 0 ||
                          (OnlyDeletes(record.payload, *section) &&
                           options_.port->AdmitDelete(section->keys.size)));
}

bool Shard::Ready(const Record& record) {
  FinishRound();
  // Its stored rows are being deleted, and would be taken for new keys.
  if (bootstrap_.wiping()) return false;
  if (cold_.RecordMustWait()) return false;
  evictor_.Refresh(tables_);
  if (evictor_.budgeted().empty() && !MustWaitForStore()) return true;
  const bool changes_rows = record.kind() == RecordKind::kPush ||
                            record.kind() == RecordKind::kRoundClose;
  // An incoming checkpoint replaces the stored rows, and this record too.
  awaits_store_ =
      changes_rows && (bootstrap_.installing() ||
                       (bootstrap_.may_flush() && !cold_.loading_record() &&
                        MustWaitForStore()));
  if (awaits_store_) {
    cold_.ReleaseRecord();
    return false;
  }
  if (record.kind() == RecordKind::kPush) return ReadyForPush(record);
  if (record.kind() == RecordKind::kRoundClose) return ReadyForRound(record);
  return true;
}

// What cannot be decoded is for Apply to tell.
bool Shard::ReadyForPush(const Record& record) {
  const bool ours = !waiting_.empty() && waiting_.front().lsn == record.lsn();
  SectionTask decoded(nullptr);
  const SectionTask& push = ours ? *waiting_.front().task : decoded;
  if (!ours && !Decode(record, decoded).ok()) return true;
  if (jobs_.Admit(push.header()) != Admission::kApply) return true;
  TableKeysList parts;
  for (const TablePart& part : push.parts) {
    // A row that was missing then may have been made, stored and evicted since.
    // So may a pinned row that was deleted.
    if (part.pinned != nullptr && tables_.newest_deletion() == 0 &&
        part.pinned->pins.size() == part.keys.size()) {
      continue;
    }
    TableShard* table = tables_.Find(part.table());
    if (part.rejected() || table == nullptr || !table->budgeted()) continue;
    parts.push_back({table, part.keys});
  }
  return parts.empty() || AreReady(parts);
}

bool Shard::ReadyForRound(const Record& record) {
  v1::RoundCloseRecord proto;
  if (!proto.ParseFromString(record.payload.Flatten())) return true;
  const ShardJob* job = jobs_.Find(proto.job());
  if (job == nullptr) return true;
  auto round = job->rounds().rounds().find(proto.round());
  if (round == job->rounds().rounds().end()) return true;
  TableKeysList parts;
  for (const auto& [worker, step] : round->second.steps) {
    for (const Contribution& contribution : step.contributions) {
      for (const ContributedRows& part : contribution.parts) {
        TableShard* table = tables_.Find(part.table);
        if (table == nullptr || !table->budgeted()) continue;
        parts.push_back({table, part.keys});
      }
    }
  }
  return AreReady(parts);
}

// While some rows are being fetched, the others are pinned. A committed record
// whose rows are lost cannot be applied here (rule 2.6).
bool Shard::AreReady(absl::Span<const TableKeys> parts) {
  if (NoneIsCold(parts)) return true;
  std::vector<HeldRows> rows;
  for (const auto& [table, keys] : parts) {
    const HeldRows& held = rows.emplace_back(cold_.Hold(*table, keys));
    if (held.failed.ok()) continue;
    // UNAVAILABLE: another replica is intact, so this one waits for its repair.
    if (absl::IsUnavailable(held.failed) && !replaying()) {
      cold_.ReleaseRecord();
      return false;
    }
    replica_->Stop(absl::Status(
        held.failed.code(),
        absl::StrCat("shard ", options_.id,
                     ", a committed record: ", held.failed.message())));
    return false;
  }
  return cold_.LoadRecord(std::move(rows));
}

void Shard::Prefetch(const Record& record) {
  if (evictor_.budgeted().empty() || record.kind() != RecordKind::kPush) return;
  SectionTask push(nullptr);
  if (Decode(record, push).ok()) PrefetchRows(push);
}

// ---- Reading ahead ----------------------------------------------------------

void Shard::PrefetchRows(const SectionTask& task) {
  if (evictor_.budgeted().empty()) return;
  FinishRound();
  TableKeysList parts;
  for (const TablePart& part : task.parts) {
    TableShard* table = tables_.Find(part.table());
    if (part.rejected() || part.keys.empty() || table == nullptr ||
        !table->budgeted()) {
      continue;
    }
    // Above its budget, the table would evict the rows as they arrive.
    if (table->resident_bytes() > table->budget()) continue;
    parts.push_back({table, part.keys});
  }
  cold_.Prefetch(parts, evictor_.backlog_bytes_max());
}

void Shard::Announce(const Announcement& announcement) {
  const Role role = replica_->role();
  if ((role != Role::kPrimary && role != Role::kBackup) || stopping_ ||
      replaying() || !bootstrap_.may_flush() || MustWaitForStore()) {
    return;
  }
  announced_.Add(announcement, options_.clock->Now(),
                 evictor_.backlog_bytes_max());
}

// ---- Fetching ---------------------------------------------------------------

void Shard::StartFetch(uint64_t fetch, const ColdTables& rows) {
  options_.port->FetchRows(rows, [this, fetch](FetchedRows fetched) {
    Post([this, fetch, fetched = std::move(fetched)]() mutable {
      OnFetched(fetch, std::move(fetched));
    });
  });
}

// Whoever waited for these rows goes on in the order in which it came, before
// anything is evicted: so it finds them all.
void Shard::OnFetched(uint64_t fetch, FetchedRows fetched) {
  const auto has_rows = [fetch](const SectionTask& task) {
    return task.fetch <= fetch;
  };
  evictor_.NoteGrowth();
  cold_.Receive(fetch, std::move(fetched), [&] {
    expirer_.HoldCandidates(tables_);
    limiter_.HoldCandidates();
    ResumeLoaded(has_rows);
  });
  UpdateDirty();
}

void Shard::ResumeLoaded(
    absl::FunctionRef<bool(const SectionTask&)> may_resume) {
  replica_->Resume();
  RunBehind();
  for (SectionTask* task : cold_.TakeWaiting(may_resume)) {
    task->is_pull ? Gather(task) : Handle(task);
  }
}

// ---- Evicting ---------------------------------------------------------------

// A full disk stores nothing, so other shards' rows are not waited for then.
bool Shard::MustWaitForStore() const {
  return evictor_.MustWaitForStore() ||
         (options_.row_memory != nullptr && options_.row_memory->saturated() &&
          options_.port->CheckDisk().ok());
}

// Runs at least once a tick, which is how a shard learns that other shards have
// released memory or tickets.
void Shard::KeepBudgets() {
  evictor_.Refresh(tables_);
  if (unfinished_ != nullptr && !evictor_.budgeted().empty()) return;
  const RowEvictor::Result result = evictor_.EvictSome();
  const bool stopped = replica_->role() == Role::kStopped;
  evictor_.SetStoring(result.storing && bootstrap_.may_flush() && !stopped);
  if (stopped || bootstrap_.installing())
    awaits_store_ |= cold_.ReleaseRecord();
  const bool stored =
      awaits_store_ && !bootstrap_.installing() && !MustWaitForStore();
  if (stored) awaits_store_ = false;
  if (cold_.TakeGrantSignal() || stored) {
    Post([this] {
      ResumeLoaded(ColdRowLoader::IsGranted);
      UpdateDirty();
    });
  }
  const bool needs_flush = options_.port->CheckDisk().ok()
                               ? result.needs_flush
                               : HasDirtyStubs(tables_);
  wants_flush_.store(needs_flush && bootstrap_.may_flush(),
                     std::memory_order_relaxed);
  memory_pressure_.store(bootstrap_.may_flush() ? result.pressure : 0,
                         std::memory_order_relaxed);
  if (!result.more || evicting_) return;
  evicting_ = true;
  Post([this] {
    evicting_ = false;
    KeepBudgets();
  });
}

}  // namespace paramo
