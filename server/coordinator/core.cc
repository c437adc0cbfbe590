// The core's life: loading, committing, answering. Requests are in
// core_requests.cc.
#include "server/coordinator/core.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/health/shard_count.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/monitor.pb.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/federation_host.h"
#include "server/coordinator/recovery/rebuild.h"
#include "server/coordinator/snapshots/written_stores.h"

namespace paramo {
namespace {

// While a server may be about to lose its shards, a change waits longer by the
// stall time and by this: 9 s for the verdict and 3 s for the takeover.
constexpr absl::Duration kSickServerWait = absl::Seconds(12);

bool IsPowerOfTwo(uint32_t n) { return n > 0 && (n & (n - 1)) == 0; }

absl::Status CheckShards(uint32_t shards) {
  if (IsPowerOfTwo(shards) && shards <= kShardsMax) return absl::OkStatus();
  return absl::InvalidArgumentError(
      absl::StrCat("--shards is ", shards, "; it must be a power of two up to ",
                   kShardsMax));
}

}  // namespace

Core::Core(const CoreOptions& options, KvStore& kv, Liveness& liveness,
           Publish publish)
    : options_(options),
      liveness_(liveness),
      publish_(std::move(publish)),
      store_(kv, options.fence),
      cluster_(std::make_unique<v1::StoredCluster>()),
      jobs_(changes_, options.worker_lease) {}

Core::~Core() = default;

uint64_t Core::cluster_id() const { return cluster_->cluster_id(); }

int64_t Core::agreed_unix_ms() const { return cluster_->agreed_unix_ms(); }

absl::StatusOr<std::unique_ptr<Core>> Core::Open(const CoreOptions& options,
                                                 KvStore& kv,
                                                 Liveness& liveness,
                                                 absl::Duration now,
                                                 Publish publish) {
  std::unique_ptr<Core> core(
      new Core(options, kv, liveness, std::move(publish)));
  PARAMO_RETURN_IF_ERROR(core->Load(now));
  PARAMO_RETURN_IF_ERROR(core->Commit(now));
  return core;
}

// ---- Loading ----------------------------------------------------------------

absl::Status Core::Load(absl::Duration now) {
  using Entries = std::map<std::string, std::string>;
  PARAMO_ASSIGN_OR_RETURN(Entries entries, store_.Load());
  PARAMO_RETURN_IF_ERROR(LoadCluster(entries));
  // A store without a version entry used its revision as the version.
  versions_.Reset(static_cast<uint64_t>(store_.revision()));
  if (entries.empty()) {
    for (IdCounter* ids : counters()) ids->Store();
  }
  for (const auto& [key, value] : entries) {
    absl::string_view rest = key;
    if (absl::ConsumePrefix(&rest, "jobs/") && absl::EndsWith(rest, "/spec")) {
      PARAMO_RETURN_IF_ERROR(jobs_.LoadSpec(rest, value));
    }
  }
  for (const auto& [key, value] : entries) {
    PARAMO_RETURN_IF_ERROR(Annotate(LoadEntry(key, value), key));
  }
  PARAMO_RETURN_IF_ERROR(CheckComplete(entries));
  if (!entries.contains(Catalogue::kDroppedKey)) catalogue_->InferDropped();
  jobs_.sessions().SkipPast(options_.session_floor);
  session_leases_.Load(cluster_->session_leases());
  records_.Load(membership_->replica_sets().sets(), membership_->evidence());
  membership_->Reconcile(now);
  jobs_.Resume(now);
  history_.Resume(now);
  history_.OnTablesDropped(has_model());  // a crash may have kept their runs
  AwaitServers(now);
  versions_.BeginRun();
  return absl::OkStatus();
}

// Two suspicion periods of grace: servers have to find this process first.
void Core::AwaitServers(absl::Duration now) {
  membership_->ForEachUp([&](const v1::Server& server) {
    liveness_.Track(server.id(), server.incarnation(), now,
                    liveness_.times().failure);
  });
}

std::array<IdCounter*, 3> Core::counters() {
  return {&catalogue_->ids(), &jobs_.ids(), &jobs_.sessions()};
}

absl::Status Core::MakeCluster() {
  const uint32_t shards =
      options_.shards != 0
          ? options_.shards
          : health::ChooseShardCount(options_.servers_expected);
  PARAMO_RETURN_IF_ERROR(CheckShards(shards));
  cluster_->set_cluster_id(MakeRandomId());
  cluster_->set_cluster_incarnation(MakeRandomId());
  cluster_->set_shard_count(shards);
  cluster_->set_has_counters(true);
  changes_.Put(kClusterKey, cluster_->SerializeAsString());
  snapshot_outcomes_.EditWrittenStores([](auto& list) { list.Clear(); });
  LogInfo("made cluster %016x with %d shards", cluster_->cluster_id(), shards);
  const std::string unsuitable =
      health::DescribeShardCount(shards, options_.servers_expected);
  if (!unsuitable.empty()) {
    LogWarning(
        "%s. The number cannot change later; to change it now, start again "
        "with another --shards and empty data directories",
        unsuitable);
  }
  return absl::OkStatus();
}

absl::Status Core::LoadCluster(
    const std::map<std::string, std::string>& entries) {
  v1::StoredCluster& cluster = *cluster_;
  auto stored = entries.find(kClusterKey);
  if (stored == entries.end()) {
    if (!entries.empty() || options_.cluster_id != 0) {
      return absl::DataLossError(
          "the store has lost its cluster entry; restore it from a copy");
    }
    PARAMO_RETURN_IF_ERROR(MakeCluster());
  } else if (!cluster.ParseFromString(stored->second) ||
             !CheckShards(cluster.shard_count()).ok()) {
    return absl::DataLossError("unreadable cluster entry");
  }
  if (options_.cluster_id != 0 && options_.cluster_id != cluster.cluster_id()) {
    return absl::DataLossError(absl::StrFormat(
        "the store holds cluster %016x where %016x was before; restart this "
        "coordinator to accept it",
        cluster.cluster_id(), options_.cluster_id));
  }
  if (options_.shards != 0 && options_.shards != cluster.shard_count()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the cluster has ", cluster.shard_count(), " shards for ever; leave ",
        "--shards ", options_.shards, " out, or use an empty store"));
  }
  ChooseReplicas(entries);
  MembershipOptions options;
  options.cluster_id = cluster.cluster_id();
  options.cluster_incarnation = cluster.cluster_incarnation();
  options.shard_count = cluster.shard_count();
  options.servers_expected = options_.servers_expected;
  options.replicas = cluster.replicas();
  options.adds_second_replica = !cluster.replicas_are_chosen();
  options.balance_after = options_.balance_after;
  options.restart_grace = options_.restart_grace;
  options.crash_grace = options_.crash_grace;
  options.times = liveness_.times();
  options.min_insync = cluster.replicas() > 2 ? 2 : 1;
  membership_ = std::make_unique<Membership>(options, changes_);
  catalogue_ = std::make_unique<Catalogue>(cluster.cluster_id(),
                                           options_.rule_check, changes_);
  return absl::OkStatus();
}

void Core::ChooseReplicas(const std::map<std::string, std::string>& entries) {
  const uint32_t before =
      cluster_->replicas() != 0 ? cluster_->replicas() : InferReplicas(entries);
  const uint32_t replicas =
      options_.replicas != 0
          ? options_.replicas
          : std::max(before, std::min(options_.servers_expected, 2u));
  if (before != 0 && before != replicas) {
    LogWarning("the replication factor changes from %d to %d", before,
               replicas);
  }
  const bool is_newly_chosen =
      options_.replicas != 0 && !cluster_->replicas_are_chosen();
  if (replicas == cluster_->replicas() && !is_newly_chosen) return;
  if (is_newly_chosen) cluster_->set_replicas_are_chosen(true);
  cluster_->set_replicas(replicas);
  changes_.Put(kClusterKey, cluster_->SerializeAsString());
}

absl::Status Core::LoadEntry(const std::string& key, const std::string& value) {
  absl::string_view rest = key;
  if (absl::ConsumePrefix(&rest, "servers/")) {
    return membership_->LoadServer(value);
  }
  if (absl::ConsumePrefix(&rest, "shards/")) {
    return membership_->LoadShard(value);
  }
  if (absl::ConsumePrefix(&rest, "tables/")) {
    return catalogue_->LoadTable(value);
  }
  if (absl::ConsumePrefix(&rest, History::kKeyPrefix)) {
    // After a recovery, the history in memory is newer than the stored one.
    if (published_ == nullptr) history_.Load(rest, value);
    return absl::OkStatus();
  }
  if (absl::ConsumePrefix(&rest, "jobs/")) {
    return absl::EndsWith(rest, "/spec") ? absl::OkStatus()
                                         : jobs_.LoadPart(rest, value);
  }
  if (absl::StartsWith(key, Schedules::kKeyPrefix)) {
    return schedules_.Load(value);
  }
  if (key.starts_with(ErasureLogs::kKeyPrefix)) {
    return erasure_logs_.Load(value);
  }
  if (key.starts_with(ErasureLogs::kOldKeyPrefix)) {
    return erasure_logs_.LoadOld(value);
  }
  if (key.starts_with("altered_admission/")) {  // obsolete, in older stores
    changes_.Delete(key);
    return absl::OkStatus();
  }
  if (key == SnapshotOutcomes::kKey) return snapshot_outcomes_.Load(value);
  if (key == kClusterKey) return absl::OkStatus();
  if (key.starts_with(FederationHost::kKeyPrefix)) return absl::OkStatus();
  if (key == Catalogue::kDroppedKey) return catalogue_->LoadDropped(value);
  if (key == StateVersion::kKey) return versions_.Load(value);
  for (IdCounter* ids : counters()) {
    if (key == ids->key() && ids->Load(value)) return absl::OkStatus();
  }
  return absl::DataLossError("unknown entry; use the build that wrote it");
}

// What somebody has deleted by hand is not made anew: a shard would start
// again at epoch 1, a session's number would be given twice.
absl::Status Core::CheckComplete(
    const std::map<std::string, std::string>& entries) {
  auto check = [&](bool wanted, const std::string& key) {
    if (!wanted || entries.count(key) > 0) return absl::OkStatus();
    return absl::DataLossError(absl::StrCat(
        "entry ", key, " is missing; restore the store from a copy"));
  };
  for (IdCounter* ids : counters()) {
    PARAMO_RETURN_IF_ERROR(
        check(cluster_->has_counters() && !entries.empty(), ids->key()));
  }
  PARAMO_RETURN_IF_ERROR(
      check(entries.contains(StateVersion::kKey), Catalogue::kDroppedKey));
  for (uint32_t id = 0; id < cluster_->shard_count(); ++id) {
    PARAMO_RETURN_IF_ERROR(
        check(cluster_->has_shards(), absl::StrCat("shards/", id)));
    for (const uint32_t server : membership_->ServersOf(id)) {
      PARAMO_RETURN_IF_ERROR(check(true, absl::StrCat("servers/", server)));
    }
  }
  return absl::OkStatus();
}

void Core::NoteShards() {
  if (cluster_->has_shards()) return;
  for (uint32_t id = 0; id < cluster_->shard_count(); ++id) {
    if (!membership_->placed(id)) return;
  }
  cluster_->set_has_shards(true);
  changes_.Put(kClusterKey, cluster_->SerializeAsString());
}

void Core::PublishCluster() {
  changes_.Put(kClusterKey, cluster_->SerializeAsString());
  changes_.MarkStateChanged();
}

// ---- A lost or stale store --------------------------------------------------

void Core::NoteAccepted() {
  for (const auto& [server, version] : liveness_.ListApplied()) {
    versions_.NoteAccepted(server, version);
  }
}

void Core::Suspend() {
  LogError("%s", suspension().message());
  options_.withdraw(std::string(suspension().message()));
  // Every server registers again, and thereby reports its state.
  membership_->ForEachUp([&](const v1::Server& server) {
    liveness_.Forget(server.id(), server.incarnation());
  });
  jobs_.Close();
  for (Answer& answer : answers_) {
    if (answer.when_applied) answer.status = suspension();
  }
  for (AppliedWait& wait : std::exchange(waits_, {})) {
    Reply(std::move(wait.answer.done), suspension());
  }
}

absl::Status Core::Restore(const v1::ClusterState& state, absl::Duration now) {
  PARAMO_RETURN_IF_ERROR(Commit(now));  // the step's earlier requests
  PARAMO_ASSIGN_OR_RETURN(const auto entries, store_.Load());
  ReplaceEntries(entries, state, changes_);
  snapshot_outcomes_.EditWrittenStores(NoteLostWrites);
  catalogue_->ids().SkipPast(state.newest_table());
  jobs_.ids().SkipPast(state.newest_job());
  jobs_.sessions().SkipPast(state.newest_session());
  versions_.Reset(state.version());
  versions_.Advance();
  PARAMO_RETURN_IF_ERROR(store_.Commit(changes_).status());
  changes_.Clear();
  jobs_.Clear();
  options_.cluster_id = state.cluster_id();
  PARAMO_RETURN_IF_ERROR(Load(now));
  // Registering the servers within this step avoids a needless failover.
  for (v1::RegisterServerRequest& request : recovery_.Finish()) {
    request.clear_last_state();
    v1::RegisterServerReply unused;
    RegisterServer(request, &unused, now, [](const absl::Status&) {});
  }
  LogWarning("recovered cluster %016x with %d tables from its servers",
             state.cluster_id(), state.tables_size());
  // The step's later registrations must be compared with the rebuilt state.
  return Commit(now);
}

// ---- Ending a step ----------------------------------------------------------

absl::Status Core::Commit(absl::Duration now) {
  jobs_.StoreChangedData();
  RecordLosses(membership_->TakeLosses(), now);
  RecordReplicas();
  // Reserved ids are published too, so that servers notice when they are lost.
  const bool publish = suspension().ok() && (changes_.state_changed() ||
                                             !changes_.reservations().empty());
  if (publish || (suspension().ok() && versions_.awaits_acceptance())) {
    NoteAccepted();
  }
  if (publish) versions_.Advance();
  if (store_failed_.ok()) {
    store_failed_ = changes_.empty() ? store_.CheckFence()
                                     : store_.Commit(changes_).status();
  }
  if (store_failed_.ok() && publish) {
    PublishState();
    jobs_.Ask(version_);
  }
  changes_.Clear();
  if (store_failed_.ok()) NoteShards();  // with the next step
  for (Barriers::Answer& answer : jobs_.TakeAnswers()) {
    Reply(std::move(answer.done), std::move(answer.status));
  }
  Send(std::exchange(answers_, {}), now);
  return store_failed_;
}

void Core::PublishState() {
  auto state = std::make_shared<v1::ClusterState>();
  membership_->FillState(state.get());
  catalogue_->FillState(state.get());
  jobs_.FillState(state.get());
  state->set_newest_job(static_cast<uint32_t>(jobs_.ids().last()));
  state->set_newest_session(jobs_.sessions().last());
  session_leases_.FillState(*state);
  dates_.FillState(*state);
  state->set_rebuild_bytes_per_second(cluster_->rebuild_bytes_per_second());
  *state->mutable_quotas() = cluster_->quotas();
  state->set_replicas_are_default(!cluster_->replicas_are_chosen());
  records_.FillState(*state);
  erasure_logs_.FillState(*state);
  versions_.FillState(state.get());
  version_ = state->version();
  published_ = state;
  history_.OnState(*state, options_.read_date());
  publish_(std::move(state));
}

void Core::Send(std::vector<Answer> answers, absl::Duration now) {
  for (Answer& answer : answers) {
    if (!store_failed_.ok()) {
      answer.done(absl::UnavailableError(absl::StrCat(
          "the coordinator's store failed: ", store_failed_.message())));
      continue;
    }
    if (!answer.status.ok() || !answer.when_applied) {
      answer.done(answer.status);
      continue;
    }
    if (answer.set_version) answer.set_version(version_);
    waits_.push_back(
        {std::move(answer), version_, now + options_.applied_wait});
  }
  // Most often nobody is behind (no server yet, or nothing changed).
  const uint64_t applied = liveness_.AppliedByAll();
  for (auto wait = waits_.begin(); wait != waits_.end();) {
    if (store_failed_.ok() && (!Decided(*wait) || wait->version > applied)) {
      ++wait;
      continue;
    }
    wait->answer.done(store_failed_);
    wait = waits_.erase(wait);
  }
  has_applied_waits_.store(!waits_.empty() || jobs_.undecided(),
                           std::memory_order_relaxed);
}

// Once it is, the answer waits for the servers to know what was decided.
bool Core::Decided(AppliedWait& wait) {
  if (!wait.answer.decided) return true;
  if (!wait.answer.decided()) return false;
  wait.answer.decided = nullptr;
  wait.version = version_;
  if (wait.answer.set_version) wait.answer.set_version(version_);
  return true;
}

// ---- Waiting for servers ----------------------------------------------------

void Core::Reply(Done done, absl::Status status) {
  Answer answer;
  answer.done = std::move(done);
  answer.status = std::move(status);
  answers_.push_back(std::move(answer));
}

void Core::ReplyWhenApplied(Answer answer) {
  answer.when_applied = true;
  answers_.push_back(std::move(answer));
}

// Gives up on waits past their deadline; Send finds those that are satisfied.
void Core::CheckApplied(absl::Duration now) {
  const uint64_t applied = liveness_.AppliedByAll();
  const absl::Duration extension =
      membership_->progress().HasFreshEvidence()
          ? liveness_.times().stall + kSickServerWait
          : absl::ZeroDuration();
  for (auto next = waits_.begin(); next != waits_.end();) {
    const bool satisfied = next->version <= applied && !next->answer.decided;
    if (satisfied || next->deadline + extension > now) {
      ++next;
      continue;
    }
    AppliedWait wait = std::move(*next);
    next = waits_.erase(next);
    const std::vector<uint32_t> behind = liveness_.FindBehind(wait.version);
    if (wait.answer.undo) wait.answer.undo(now);
    Reply(std::move(wait.answer.done),
          absl::UnavailableError(absl::StrCat(
              "server ",
              behind.empty() ? "(one is down)" : absl::StrJoin(behind, ", "),
              " did not apply state ", wait.version, " within ",
              absl::FormatDuration(options_.applied_wait), "; try again")));
  }
}

void Core::Tick(absl::Duration now) {
  if (!suspension().ok()) {
    recovery_.Tick(*published_, now);
    if (!suspension().ok()) return;
    AwaitServers(now);
    changes_.MarkStateChanged();
    return;
  }
  // All of them before anything is moved: with most of them silent it may be we
  // who are cut off.
  for (const Liveness::Silent& silent : liveness_.FindSilent(now)) {
    schedules_.NoteFailure(now);
    MarkDown(silent.server, silent.incarnation,
             absl::StrCat("silent for ", absl::FormatDuration(silent.silence),
                          "; if it is only busy, raise --failure-timeout"),
             now);
  }
  CheckReach(now);
  membership_->Tick(now);
  // A server with a hung disk cannot store a state, and counts as down here.
  liveness_.SetUnawaited(membership_->ListReplacedStalled());
  duplicates_.Tick(*published_, now);
  quotas_.Review(*published_, now);
  if (const auto until = contact_.Check(*published_, liveness_, now)) {
    jobs_.ExcuseSilence(*until);
    groups_.ExcuseSilence(now, *until);
  }
  groups_.Tick(now);
  for (const AppliedWait& wait : waits_) {
    if (wait.answer.on_tick) wait.answer.on_tick(now);
  }
  jobs_.Tick(now, [this](uint32_t job) { return liveness_.OpenRound(job); });
  jobs_.Decide([this](uint32_t job) { return liveness_.OpenRound(job); },
               [this](uint64_t version) { return AppliedEverywhere(version); });
  // Only the newest state will do. While servers have different states, the old
  // and the new primary of a shard may each leave a change to the other.
  if (AppliedEverywhere(version_)) jobs_.ForgetFormerMembers(*published_);
  CheckApplied(now);
  liveness_.ForgetJobs([this](uint32_t job) { return !jobs_.Find(job).ok(); });
  TickSessionLeases(now);
  TickRecovery(now);
  if (history_.IsDue(now)) SampleJobs(now);
}

void Core::SampleJobs(absl::Duration now) {
  v1::ListJobsReply active;
  jobs_.FillActive(now, sampled_jobs_, active);
  history_.Sample(active, has_model(), now, options_.read_date());
}

void Core::RecordRun(const Job& job, const std::vector<v1::RunMetric>& metrics,
                     absl::Duration now) {
  v1::JobReport report;
  job.FillReport(now, &report);
  report.set_is_listing(&job == jobs_.listings().Find(job.spec().name()));
  history_.Record(report, metrics, has_model(), options_.read_date());
  if (!job.HasLiveMembers()) sampled_jobs_.erase(job.id());
}

void Core::TickRecovery(absl::Duration now) {
  if (options_.recover_after_power_loss) {
    for (const auto& [id, server] :
         membership_->replica_sets().ListRecoverable()) {
      v1::Shard shard;
      // It fails only for a stopped replica, which health reports as damage.
      membership_->PromoteUnsafely(id, server, jobs_.sessions().Take(), &shard)
          .IgnoreError();
    }
  }
  if (records_.ForgetDroppedTables(*published_, membership_->evidence())) {
    PublishCluster();
  }
  if (records_.SaveCommittedIfDue(membership_->evidence(), now)) {
    changes_.Put(kClusterKey, cluster_->SerializeAsString());
  }
}

// The cluster's key sorts before those of the shards, so a loss is never stored
// later than the configuration that accepts it.
void Core::RecordLosses(const std::vector<ShardLoss>& losses,
                        absl::Duration now) {
  if (losses.empty()) return;
  v1::ClusterState tables;
  catalogue_->FillState(&tables);
  records_.AddLosses(losses, tables, options_.read_date(), now,
                     membership_->evidence());
  PublishCluster();
}

void Core::RecordReplicas() {
  const uint32_t replicas = membership_->replica_sets().replicas();
  if (replicas == cluster_->replicas()) return;
  LogInfo(
      "the servers have room, so each shard gets %d replicas; --replicas sets "
      "another number",
      replicas);
  cluster_->set_replicas(replicas);
  PublishCluster();
}

// The leases are part of the cluster's entry.
void Core::TickSessionLeases(absl::Duration now) {
  using Change = SessionLeases::Change;
  const Change change =
      session_leases_.Tick(now, jobs_.sessions().last(), *published_);
  if (change == Change::kNone) return;
  session_leases_.Save(*cluster_->mutable_session_leases());
  changes_.Put(kClusterKey, cluster_->SerializeAsString());
  if (change == Change::kStoreAndPublish) changes_.MarkStateChanged();
}

void Core::OnDates(const DateVote::Outcome& outcome, absl::Duration now) {
  if (!suspension().ok()) return;
  if (dates_.Update(outcome, now)) changes_.MarkStateChanged();
  if (UpdateAgreedDate(outcome.date, *cluster_)) {
    changes_.Put(kClusterKey, cluster_->SerializeAsString());
  }
}

void Core::CheckReach(absl::Duration now) {
  std::map<ServerLife, Reach> reach;
  for (const Liveness::Silent& silent : liveness_.FindUnanswering(now)) {
    reach[{silent.server, silent.incarnation}] =
        silent.silence > liveness_.times().ByFailure(kProbeSuspicion)
            ? Reach::kNone
            : Reach::kLate;
  }
  membership_->SetReach(reach, now);
}

void Core::OnReports(const v1::HeartbeatRequest& beat, absl::Duration now) {
  if (beat.has_loading()) return membership_->OnLoading(beat);
  // Of another life, or of a server that looks dead: it will say it again.
  const v1::Server* server = membership_->Find(beat.server_id());
  if (server == nullptr || server->incarnation() != beat.incarnation()) return;
  membership_->OnReports(beat, now);
}

// Also by servers that are down: what their shards had closed before is known
// when they are back, and until then no round of a job closes anyway.
bool Core::AppliedEverywhere(uint64_t version) const {
  return liveness_.AppliedByAll() >= version && membership_->AllPrimariesUp();
}

void Core::ServerGone(uint32_t server, uint64_t incarnation,
                      absl::string_view why, absl::Duration now) {
  MarkDown(server, incarnation, why, now);
  membership_->Tick(now);  // all of its shards are fenced in this step
}

void Core::MarkDown(uint32_t server, uint64_t incarnation,
                    absl::string_view why, absl::Duration now) {
  NoteAccepted();
  liveness_.Forget(server, incarnation);
  if (!membership_->MarkDown(server, incarnation, now)) return;
  versions_.NoteStopped(server);
  const std::string& name = membership_->Find(server)->name();
  LogWarning("server %d is down: %s%s", server, why,
             name.empty() ? "" : "; its name is " + Printable(name));
}

void Core::Close(absl::Duration now) {
  // A coordinator that is one of several may no longer be allowed to write.
  if (options_.fence.absent() && suspension().ok() &&
      records_.SaveCommitted(membership_->evidence())) {
    changes_.Put(kClusterKey, cluster_->SerializeAsString());
  }
  jobs_.Close();
  for (AppliedWait& wait : std::exchange(waits_, {})) {
    Reply(std::move(wait.answer.done),
          absl::UnavailableError("the coordinator stops; try again"));
  }
  (void)Commit(now);  // has been logged; nothing is left to undo
}

}  // namespace paramo
