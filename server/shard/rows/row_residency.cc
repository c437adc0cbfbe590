#include "server/shard/rows/row_residency.h"

#include <utility>
#include <vector>

#include "paramo/v1/log_record.pb.h"
#include "server/shard/push_record.h"

namespace paramo {
namespace {

bool HasDirtyStubs(const ShardTables& tables) {
  for (const auto& [id, table] : tables.AllWithoutFinishing()) {
    if (table->pool(TableShard::Part::kStubs).dirty() > 0) return true;
  }
  return false;
}

}  // namespace

RowResidency::RowResidency(ReplicatedState& state, Options options)
    : options_(std::move(options)),
      state_(state),
      tables_(state.tables()),
      loader_(tables_, options_.parking, options_.clock, options_.counters,
              options_.memory,
              std::bind_front(&RowResidency::StartFetch, this)),
      announced_(tables_, loader_, options_.counters),
      evictor_(options_.shard_count, options_.store, options_.memory,
               options_.counters),
      expirer_(loader_, PacedReader(options_.port, options_.clock),
               options_.counters.expiry_lag),
      limiter_(tables_, options_.shard_count, loader_,
               PacedReader(options_.port, options_.clock)) {
  tables_.FreeLargeTablesWith(
      std::bind_front(&ShardPort::RunInBackground, &options_.port));
}

Refusal RowResidency::HoldPushedRows(SectionTask& task) {
  const bool waited = std::exchange(task.fetch, 0) != 0;
  // A contribution needs its rows only when its round closes.
  if (state_.jobs().Admit(task.header()) != Admission::kApply) return {};
  state_.FinishRound();
  if (evictor_.budgeted().empty()) return loader_.Load(task);
  for (TablePart& part : task.parts) {
    TableShard* table = tables_.TableOf(task, part);
    if (part.rejected() || table == nullptr || !table->budgeted()) continue;
    Refusal lost = loader_.HoldFor(*table, part, waited);
    if (lost.refused() && !RejectsAlone(task, part, lost, options_.counters)) {
      return lost;
    }
  }
  return loader_.Load(task);
}

Refusal RowResidency::HoldPulledRows(SectionTask& task, bool waited,
                                     const TablePart*& lost) {
  for (TablePart& part : task.parts) {
    TableShard* table = FindBudgeted(part.table());
    if (table == nullptr) continue;
    Refusal refusal = loader_.HoldFor(*table, part, waited);
    if (!refusal.refused()) continue;
    lost = &part;
    return refusal;
  }
  return loader_.Load(task);
}

void RowResidency::Wait(SectionTask* task) {
  const Refusal refusal = loader_.Wait(task);
  if (refusal.refused()) options_.refuse(task, refusal);
}

void RowResidency::RefuseWaiting(const Refusal& refusal) {
  const auto all = [](const SectionTask&) { return true; };
  for (SectionTask* task : loader_.TakeWaiting(all)) {
    options_.refuse(task, refusal);
  }
}

void RowResidency::Expire(absl::Duration now) {
  const auto is_late = [now](const SectionTask& task) {
    return task.deadline <= now;
  };
  for (SectionTask* task : loader_.TakeWaiting(is_late)) {
    const char* why =
        ColdRowLoader::AwaitsTicket(*task)
            ? "other requests use the memory for loading evicted rows; "
              "send fewer at once, or give the server more memory"
            : "rows of the request are still being read from the store";
    options_.refuse(
        task, {absl::DeadlineExceededError(why), wire::Reason::kDeadline});
  }
  announced_.Expire(now);
}

absl::StatusOr<bool> RowResidency::Ready(const Record& record,
                                         const SectionTask* task,
                                         bool replaying) {
  // The rows that the round changes count towards the budgets below.
  state_.FinishRound();
  // During a wipe, the keys of deleted rows would be taken for new keys.
  if (options_.checkpoints.wiping() || loader_.RecordMustWait()) return false;
  evictor_.Refresh(tables_);
  if (evictor_.budgeted().empty() && !MustWaitForStore()) return true;
  const bool is_push = record.kind() == RecordKind::kPush;
  const bool changes_rows = is_push || record.kind() == RecordKind::kRoundClose;
  // An incoming checkpoint replaces the stored rows, and this record too.
  awaits_store_ =
      changes_rows && (options_.checkpoints.installing() ||
                       (!loader_.loading_record() && MustWaitForStore()));
  if (awaits_store_) {
    loader_.ReleaseRecord();
    return false;
  }
  if (!changes_rows) return true;
  if (!is_push) return LoadRecord(RowsOfRound(record), replaying);
  if (task != nullptr) return LoadRecord(RowsOfPush(*task), replaying);
  SectionTask decoded(nullptr);
  // Apply reports a record that cannot be decoded.
  if (!DecodePush(record.payload, tables_, decoded).ok()) return true;
  return LoadRecord(RowsOfPush(decoded), replaying);
}

TableKeysList RowResidency::RowsOfPush(const SectionTask& push) const {
  TableKeysList parts;
  if (state_.jobs().Admit(push.header()) != Admission::kApply) return parts;
  for (const TablePart& part : push.parts) {
    // Since the push pinned its rows, a missing or deleted one may have been
    // created, stored and evicted.
    if (part.pinned != nullptr && tables_.newest_deletion() == 0 &&
        part.pinned->pins.size() == part.keys.size()) {
      continue;
    }
    TableShard* table = FindBudgeted(part.table());
    if (part.rejected() || table == nullptr) continue;
    parts.push_back({table, part.keys});
  }
  return parts;
}

TableKeysList RowResidency::RowsOfRound(const Record& record) const {
  TableKeysList parts;
  v1::RoundCloseRecord proto;
  if (!proto.ParseFromString(record.payload.Flatten())) return parts;
  const ShardJob* job = state_.jobs().Find(proto.job());
  if (job == nullptr) return parts;
  const auto round = job->rounds().rounds().find(proto.round());
  if (round == job->rounds().rounds().end()) return parts;
  for (const auto& [worker, step] : round->second.steps) {
    for (const Contribution& contribution : step.contributions) {
      for (const ContributedRows& part : contribution.parts) {
        TableShard* table = FindBudgeted(part.table);
        if (table != nullptr) parts.push_back({table, part.keys});
      }
    }
  }
  return parts;
}

// While some rows are being fetched, the others stay pinned.
absl::StatusOr<bool> RowResidency::LoadRecord(const TableKeysList& parts,
                                              bool replaying) {
  if (parts.empty() || NoneIsCold(parts)) return true;
  std::vector<ColdRowLoader::HeldRows> rows;
  for (const auto& [table, keys] : parts) {
    const auto& held = rows.emplace_back(loader_.Hold(*table, keys));
    if (held.failed.ok()) continue;
    if (!absl::IsUnavailable(held.failed) || replaying) return held.failed;
    // Another replica is intact, so this one waits for its repair.
    loader_.ReleaseRecord();
    return false;
  }
  return loader_.LoadRecord(std::move(rows));
}

// Returns null unless the table exists and may have evicted rows.
TableShard* RowResidency::FindBudgeted(TableId id) const {
  TableShard* table = tables_.Find(id);
  return table != nullptr && table->budgeted() ? table : nullptr;
}

void RowResidency::RecordApplied() {
  loader_.ReleaseRecord();
  evictor_.NoteChange();
}

void RowResidency::Prefetch(const Record& record) {
  if (evictor_.budgeted().empty() || record.kind() != RecordKind::kPush) return;
  SectionTask push(nullptr);
  if (DecodePush(record.payload, tables_, push).ok()) Prefetch(push);
}

void RowResidency::Prefetch(const SectionTask& task) {
  if (evictor_.budgeted().empty()) return;
  TableKeysList parts;
  for (const TablePart& part : task.parts) {
    TableShard* table = FindBudgeted(part.table());
    if (part.rejected() || part.keys.empty() || table == nullptr) continue;
    // Above its budget, the table would evict the rows as they arrive.
    if (table->resident_bytes() > table->budget()) continue;
    parts.push_back({table, part.keys});
  }
  loader_.Prefetch(parts, evictor_.backlog_bytes_max());
}

void RowResidency::Announce(const Announcement& announcement) {
  if (!options_.checkpoints.may_flush() || MustWaitForStore()) return;
  announced_.Add(announcement, options_.clock.Now(),
                 evictor_.backlog_bytes_max());
}

// Runs `function` on the strand with no round unfinished, as Shard::Post does.
template <typename F>
void RowResidency::Post(F function) {
  options_.strand.PostFunction(
      [this, function = std::move(function)]() mutable {
        state_.FinishRound();
        function();
      },
      "loading or evicting rows");
}

void RowResidency::StartFetch(uint64_t fetch, const ColdTables& rows) {
  options_.port.FetchRows(rows, [this, fetch](FetchedRows fetched) {
    Post([this, fetch, fetched = std::move(fetched)]() mutable {
      OnFetched(fetch, std::move(fetched));
    });
  });
}

// Waiting work resumes before anything is evicted, so it finds all its rows.
void RowResidency::OnFetched(uint64_t fetch, FetchedRows fetched) {
  evictor_.NoteChange();
  loader_.Receive(fetch, std::move(fetched), [&] {
    expirer_.HoldCandidates(tables_);
    limiter_.HoldCandidates();
    Resume([fetch](const SectionTask& task) { return task.fetch <= fetch; });
  });
  options_.on_change();
}

void RowResidency::Resume(
    absl::FunctionRef<bool(const SectionTask&)> may_resume) {
  options_.resume_records();
  for (SectionTask* task : loader_.TakeWaiting(may_resume)) {
    options_.resume_request(task);
  }
}

// A full disk stores nothing, so records then do not wait for other shards.
bool RowResidency::MustWaitForStore() const {
  return evictor_.MustWaitForStore() ||
         (options_.memory != nullptr && options_.memory->saturated() &&
          options_.port.CheckDisk().ok());
}

void RowResidency::KeepBudgets() {
  evictor_.Refresh(tables_);
  if (state_.unfinished_round() && !evictor_.budgeted().empty()) return;
  const RowEvictor::Result result = evictor_.EvictSome();
  const bool stopped = options_.is_stopped();
  const bool installing = options_.checkpoints.installing();
  const bool may_flush = options_.checkpoints.may_flush();
  evictor_.SetStoring(result.storing && may_flush && !stopped);
  if (stopped || installing) awaits_store_ |= loader_.ReleaseRecord();
  const bool stored = awaits_store_ && !installing && !MustWaitForStore();
  if (stored) awaits_store_ = false;
  if (loader_.TakeGrantSignal() || stored) {
    Post([this] {
      Resume(ColdRowLoader::IsGranted);
      options_.on_change();
    });
  }
  FlushNeed need = result.flush_need;
  if (!options_.port.CheckDisk().ok()) {
    need = HasDirtyStubs(tables_) ? FlushNeed::kUrgent : FlushNeed::kNone;
  }
  flush_need_.store(may_flush ? need : FlushNeed::kNone,
                    std::memory_order_relaxed);
  pressure_.store(may_flush ? result.pressure : 0, std::memory_order_relaxed);
  if (!result.more) {
    eviction_slices_ = 0;
  } else if (!std::exchange(evicting_, true)) {
    ContinueEvicting();
  }
}

// A long eviction moves to a background thread, because the current thread may
// be an event loop.
void RowResidency::ContinueEvicting() {
  constexpr size_t kSlicesPerThread = 64;
  const auto next_slice = [this] {
    evicting_ = false;
    KeepBudgets();
  };
  if (++eviction_slices_ % kSlicesPerThread != 0) return Post(next_slice);
  options_.port.RunInBackground([this, next_slice] {
    options_.strand.LetRunnerLeave();
    Post(next_slice);
  });
}

TickNeed RowResidency::NeedOfTicks() const {
  const bool deletes = expirer_.scanning() || limiter_.running();
  const bool busy = deletes || awaits_store_ || loader_.is_waiting() ||
                    (!evictor_.budgeted().empty() && !evictor_.settled());
  return {.busy = busy || announced_.is_gathering(),
          .hurried = busy || limiter_.has_limits()};
}

void RowResidency::StartDeleting() {
  for (const auto& [id, table] : tables_) limiter_.Track(id);
}

void RowResidency::ChooseDeletions(
    Date date, RowExpirer::InUse in_use,
    absl::FunctionRef<void(RowExpirer::Batch&)> remove) {
  const auto now =
      static_cast<uint32_t>(absl::ToInt64Seconds(options_.clock.Now()));
  if (limiter_.Continue(now)) {
    state_.FinishRound();  // the limiter keeps pointers to its tables
    for (RowExpirer::Batch& batch : limiter_.Next(now, in_use)) remove(batch);
  }
  if (!date.agreed) return expirer_.Reset();
  RowExpirer::Batch batch = expirer_.Next(tables_, date.unix_seconds(), in_use);
  remove(batch);
}

void RowResidency::StopDeleting() {
  expirer_.Reset();
  limiter_.Reset();
}

void RowResidency::TableChanged(TableId id, bool serving) {
  TableShard* table = tables_.Find(id);
  if (table == nullptr || serving) limiter_.Track(id);
  if (table != nullptr) evictor_.Track(tables_, *table);
}

absl::Status RowResidency::ReplaceState(const v1::ShardState& saved,
                                        ReplicatedState::Tables tables) {
  loader_.Reset();
  StopDeleting();
  RefuseWaiting(
      {absl::AbortedError("the shard begins anew here; refresh the shard map"),
       wire::Reason::kWrongEpoch});
  absl::Status replaced = state_.Replace(saved, std::move(tables));
  evictor_.Track(tables_);
  return replaced;
}

}  // namespace paramo
