#include "tests/chaos/run.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/time/clock.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "tests/chaos/bulk_load.h"
#include "tests/chaos/clients.h"
#include "tests/chaos/cluster.h"
#include "tests/chaos/health_watch.h"
#include "tests/chaos/inspect.h"
#include "tests/chaos/judge.h"
#include "tests/chaos/ledger.h"
#include "tests/chaos/progress_watch.h"
#include "tests/chaos/request_checks.h"
#include "tests/chaos/scene.h"
#include "tests/chaos/small_disks.h"
#include "tests/chaos/storage_watch.h"

namespace paramo::chaos {
namespace {

constexpr absl::Duration kPollEvery = absl::Milliseconds(10);
// Everybody is answered so often within so long before a fault comes.
constexpr absl::Duration kSettled = absl::Milliseconds(250);
constexpr uint64_t kSettledAcks = 3;
// Clients that are not answered so long after a fault have failed.
constexpr absl::Duration kRecoverWithin = absl::Seconds(60);
constexpr absl::Duration kClientsStopWithin = absl::Seconds(60);
// Faults that do not land are tried again, so many times in all.
constexpr uint64_t kTriesPerFault = 4;
constexpr uint64_t kPauseRangeMs = 200;
// The longest wait for a moment at which a fault would land.
constexpr absl::Duration kLandingWithin = absl::Seconds(3);
// The pace stays full for so long after a fault begins or ends. That covers a
// failover at the default timeout, and the return of a server.
constexpr absl::Duration kFullPaceFor = absl::Milliseconds(500);
// Moments of a lasting fault at which it is asked what is in flight.
constexpr int kLooks = 32;
constexpr uint64_t kLingerOneIn = 10;
constexpr const char* kDiskFullMessage = "refusing pushes";

int64_t Before(int64_t now_ns, absl::Duration duration) {
  return now_ns - absl::ToInt64Nanoseconds(duration);
}

absl::Status WithFault(const absl::Status& status, const Fault& fault) {
  return Annotate(
      status, absl::StrCat(Name(fault.kind()), " of ", fault.target(),
                           fault.detail().empty() ? "" : ", ", fault.detail()));
}

class Run {
 public:
  Run(const RunOptions& options, cli::Workplace& workplace,
      Isolation& isolation, cli::Interrupt& interrupt, Report& report)
      : options_(options),
        workplace_(workplace),
        isolation_(isolation),
        interrupt_(interrupt),
        report_(report),
        rule_(options.rule),
        random_(options.seed),
        pacing_(options.pacing) {
    pacing_.file = workplace.directory() + "/pace";
  }

  absl::Status Start(Summary& summary);
  absl::Status Faults(Summary& summary);
  absl::Status Judge(Summary& summary);

 private:
  std::vector<FaultKind> Usable(const ClusterOptions& cluster,
                                Summary& summary) const;
  Scene MakeScene();
  absl::StatusOr<FaultRecord> OneFault(FaultKind kind, Summary& summary);
  absl::StatusOr<FaultRecord> GrayFault(Fault& fault, Scene& scene,
                                        Summary& summary);
  absl::Status CheckRequests(int64_t whole_ns, Summary& summary);
  absl::Status WaitFor(absl::Duration duration);
  absl::Status WaitForAnswers(int64_t from_ns, const Concerns& target);
  absl::Status WaitForLanding(const Fault& fault);
  absl::Status Hold(const Fault& fault);
  bool AllAnsweredBefore(int64_t at_ns) const;
  Concerns On(const Fault& fault) const;
  uint64_t InFlight(const Fault& fault, int64_t begin_ns, int64_t injected_ns,
                    int64_t healed_ns) const;
  void Tell(const FaultRecord& fault);

  const RunOptions& options_;
  cli::Workplace& workplace_;
  Isolation& isolation_;
  cli::Interrupt& interrupt_;
  Report& report_;
  const ScalarRule rule_;
  BitGen random_;
  Pacing pacing_;
  std::vector<FaultKind> kinds_;
  Layout layout_;
  StorageWatch storage_;
  std::vector<int> server_of_shard_;
  std::unique_ptr<ChaosCluster> cluster_;
  std::unique_ptr<Clients> clients_;  // stopped before the cluster
  std::unique_ptr<BulkLoad> bulk_;    // null without storage faults
  std::unique_ptr<HealthWatch> health_;
  uint64_t refusals_before_ = 0;  // of a full disk, before the first fault
  int64_t health_judged_ns_ = 0;  // earlier samples are in the summary
};

std::vector<FaultKind> Run::Usable(const ClusterOptions& cluster,
                                   Summary& summary) const {
  std::vector<FaultKind> usable;
  for (FaultKind kind : options_.kinds) {
    const absl::Status can = CanHave(kind, isolation_, cluster);
    if (can.ok()) {
      usable.push_back(kind);
    } else {
      summary.skipped[Name(kind)] = std::string(can.message());
    }
  }
  return usable;
}

absl::Status Run::Start(Summary& summary) {
  ClusterOptions cluster;
  cluster.servers = options_.servers;
  cluster.replicas = options_.replicas;
  cluster.shards = options_.shards;
  cluster.seed = random_.Next();
  cluster.keep_log = rule_.has_state();
  cluster.short_log = options_.evict;
  cluster.old_server = options_.old_server;
  cluster.etcd = options_.store == "etcd";
  cluster.failure_timeout = options_.failure_timeout;
  cluster.crash_grace = options_.crash_grace;
  cluster.server_threads = options_.server_threads;
  kinds_ = Usable(cluster, summary);
  cluster.scrub_often = absl::c_linear_search(kinds_, FaultKind::kBitRot);
  cluster.slow_disks = absl::c_any_of(kinds_, DelaysDisk);
  cluster.disk_bytes =
      DiskBytesFor(kinds_, cluster.keep_log ? options_.faults : 0);
  if (options_.small_disks) cluster.disk_bytes = kSmallDiskBytes;
  PARAMO_ASSIGN_OR_RETURN(
      cluster_,
      ChaosCluster::Start(cluster, workplace_, isolation_, interrupt_));
  PARAMO_ASSIGN_OR_RETURN(
      layout_, MakeTables(cluster_->address(), options_.durability, rule_,
                          options_.evict));
  if (options_.small_disks) {
    PARAMO_RETURN_IF_ERROR(AddBallast(*cluster_, options_.replicas));
    refusals_before_ = cluster_->CountLogLines(kDiskFullMessage);
  }
  clients_ = std::make_unique<Clients>(workplace_, cluster_->address(),
                                       rule_.name(), random_.Next(), pacing_);
  for (int i = 0; i < options_.clients; ++i) {
    PARAMO_RETURN_IF_ERROR(clients_->Start());
  }
  if (absl::c_any_of(kinds_, IsStorageFault)) {
    PARAMO_ASSIGN_OR_RETURN(
        bulk_, BulkLoad::Start(cluster_->address(), options_.durability,
                               random_.Next()));
  }
  health_ = std::make_unique<HealthWatch>(cluster_->address());
  return absl::OkStatus();
}

Scene Run::MakeScene() {
  return {.cluster = *cluster_,
          .clients = *clients_,
          .workplace = workplace_,
          .isolation = isolation_,
          .interrupt = interrupt_,
          .health = *health_,
          .bulk = bulk_.get(),
          .evicts_all = options_.evict,
          .logs_all_pushes = options_.durability != "replicated"};
}

absl::Status Run::WaitFor(absl::Duration duration) {
  if (!interrupt_.Wait(duration)) return absl::OkStatus();
  return absl::CancelledError("interrupted");
}

// Until every client has been answered pushes that it made at `from_ns` or
// later, the target of a fault among those who answered.
absl::Status Run::WaitForAnswers(int64_t from_ns, const Concerns& target) {
  const absl::Time deadline = absl::Now() + kRecoverWithin;
  while (true) {
    PARAMO_RETURN_IF_ERROR(clients_->Poll());
    const int64_t now_ns = MonotonicNanos();
    if (clients_->LeastAcked(from_ns, now_ns) >= kSettledAcks &&
        clients_->Acked(from_ns, now_ns, target) > 0) {
      return absl::OkStatus();
    }
    if (absl::Now() > deadline) {
      return absl::DeadlineExceededError(
          absl::StrCat("no progress of every client within ",
                       absl::FormatDuration(kRecoverWithin)));
    }
    PARAMO_RETURN_IF_ERROR(WaitFor(kPollEvery));
  }
}

bool Run::AllAnsweredBefore(int64_t at_ns) const {
  // A longer failure timeout indicates slow servers, such as instrumented ones.
  const absl::Duration settled = std::max(kSettled, options_.failure_timeout);
  return clients_->LeastAcked(Before(at_ns, settled), at_ns) > 0;
}

// A fault that does not land takes as long as one that does.
absl::Status Run::WaitForLanding(const Fault& fault) {
  const absl::Time deadline = absl::Now() + kLandingWithin;
  while (true) {
    PARAMO_RETURN_IF_ERROR(clients_->Poll());
    const int64_t now_ns = MonotonicNanos();
    if (absl::Now() > deadline || (AllAnsweredBefore(now_ns) &&
                                   clients_->InFlight(now_ns, On(fault)) > 0)) {
      return absl::OkStatus();
    }
    PARAMO_RETURN_IF_ERROR(WaitFor(kPollEvery));
  }
}

// Waits for the length of the fault. At its end, every client has the full
// pace.
absl::Status Run::Hold(const Fault& fault) {
  if (fault.silences()) {
    PARAMO_RETURN_IF_ERROR(pacing_.SetFullFor(kFullPaceFor));
  }
  PARAMO_RETURN_IF_ERROR(WaitFor(fault.length() - pacing_.idle));
  PARAMO_RETURN_IF_ERROR(pacing_.SetFull());
  return WaitFor(pacing_.idle);
}

// The pushes that meet a fault: those with a row on the server, or those of the
// client that dies. Without the coordinator, none may be hurt. A server that
// was deposed before may be nobody's primary: its fault concerns every push, of
// whose shards it may be a backup.
Concerns Run::On(const Fault& fault) const {
  if (fault.victim() != 0) {
    return [victim = fault.victim()](uint32_t client, uint64_t) {
      return client == victim;
    };
  }
  if (fault.server() < 0 ||
      !absl::c_linear_search(server_of_shard_, fault.server())) {
    return [](uint32_t, uint64_t) { return true; };
  }
  return [this, server = fault.server()](uint32_t client, uint64_t number) {
    for (ShardId shard : layout_.ShardsOfPush(client, number)) {
      if (server_of_shard_[shard] == server) return true;
    }
    return false;
  };
}

absl::StatusOr<FaultRecord> Run::OneFault(FaultKind kind, Summary& summary) {
  const Concerns anybody = [](uint32_t, uint64_t) { return true; };
  PARAMO_RETURN_IF_ERROR(cluster_->WaitUntilWhole(kWholeWithin));
  storage_.Read(*cluster_);
  PARAMO_RETURN_IF_ERROR(pacing_.SetFull());
  const int64_t whole_ns = MonotonicNanos();
  PARAMO_RETURN_IF_ERROR(WaitForAnswers(whole_ns, anybody));
  PARAMO_RETURN_IF_ERROR(WaitFor(
      absl::Milliseconds(static_cast<int64_t>(random_.Below(kPauseRangeMs)))));
  server_of_shard_ = cluster_->Shape().server_of_shard;
  Scene scene = MakeScene();
  Fault fault(kind, scene, random_);
  if (IsGrayFault(kind)) return GrayFault(fault, scene, summary);

  PARAMO_RETURN_IF_ERROR(WaitForLanding(fault));
  const int64_t begin_ns = MonotonicNanos();
  const auto named = [&](const absl::Status& status) {
    return WithFault(status, fault);
  };
  PARAMO_RETURN_IF_ERROR(named(fault.Inject(scene)));
  const int64_t injected_ns = MonotonicNanos();
  const absl::Status waited = Hold(fault);
  const int64_t healed_ns = MonotonicNanos();
  PARAMO_RETURN_IF_ERROR(named(fault.Heal(scene)));
  PARAMO_RETURN_IF_ERROR(waited);
  PARAMO_RETURN_IF_ERROR(pacing_.SetFullFor(kFullPaceFor));
  PARAMO_RETURN_IF_ERROR(named(cluster_->WaitUntilWhole(kWholeWithin)));
  const int64_t whole_again_ns = MonotonicNanos();
  PARAMO_RETURN_IF_ERROR(named(fault.Finish(scene)));
  const Concerns on_target = On(fault);
  const Concerns& hurt = fault.victim() != 0 ? anybody : on_target;
  PARAMO_RETURN_IF_ERROR(named(WaitForAnswers(whole_again_ns, hurt)));
  const int64_t end_ns = MonotonicNanos();
  PARAMO_RETURN_IF_ERROR(named(CheckRequests(whole_again_ns, summary)));

  FaultRecord record;
  record.kind = Name(kind);
  record.target = fault.target();
  record.detail = fault.detail();
  record.in_flight = InFlight(fault, begin_ns, injected_ns, healed_ns);
  record.length = fault.length();
  record.outage = clients_->LongestGap(begin_ns, end_ns, hurt);
  record.recovered = absl::Nanoseconds(end_ns - healed_ns);
  if (fault.harmless()) record.hurt = clients_->Hurt(whole_ns, end_ns);
  if (kind == FaultKind::kBitRot) {
    record.hurt = CountErrors(Requests(scene).histories(), whole_ns);
  }
  // These faults have their own proofs, and are too slow to repeat for this.
  if (!AllAnsweredBefore(begin_ns) && fault.victim() == 0 &&
      !IsStorageFault(kind) && !IsJobFault(kind)) {
    record.not_landed = "a client was not being answered before";
  } else if (record.in_flight == 0 && !IsJobFault(kind)) {
    record.not_landed = "nothing was in flight on its target";
  } else {
    record.not_landed = fault.WhyNoEffect(scene);
  }
  return record;
}

absl::StatusOr<FaultRecord> Run::GrayFault(Fault& fault, Scene& scene,
                                           Summary& summary) {
  const absl::Duration linger =
      random_.Below(kLingerOneIn) == 0 ? options_.linger : absl::ZeroDuration();
  const int64_t begin_ns = MonotonicNanos();
  ProgressWatch watch(scene, layout_);
  PARAMO_RETURN_IF_ERROR(WithFault(fault.Inject(scene), fault));
  absl::Status status = watch.AwaitProgress(fault.length() + linger);
  const int64_t healed_ns = MonotonicNanos();
  status.Update(fault.Heal(scene));
  if (status.ok()) status = watch.AwaitRecovery(linger);
  const int64_t whole_ns = MonotonicNanos();
  if (status.ok()) status = CheckRequests(whole_ns, summary);
  PARAMO_RETURN_IF_ERROR(WithFault(status, fault));

  FaultRecord record;
  record.kind = Name(fault.kind());
  record.target = fault.target();
  record.detail = fault.detail();
  record.in_flight = InFlight(fault, begin_ns, begin_ns, healed_ns);
  record.length = absl::Nanoseconds(healed_ns - begin_ns);
  record.outage = watch.pause();
  record.moves = watch.moves();
  record.recovered = absl::Nanoseconds(whole_ns - healed_ns);
  record.not_landed = fault.WhyNoEffect(scene);
  return record;
}

// The next fault waits for all earlier requests, so that it cannot excuse one
// that is stuck.
absl::Status Run::CheckRequests(int64_t whole_ns, Summary& summary) {
  Scene scene = MakeScene();
  PARAMO_RETURN_IF_ERROR(WaitUntil(scene, "requests to end", [&] {
    return !HasOpenRequest(Requests(scene).histories(), whole_ns);
  }));
  const std::vector<HealthSample> samples = health_->Samples(health_judged_ns_);
  if (!samples.empty()) health_judged_ns_ = samples.back().end_ns;
  // After the samples, so that no request looks open for longer than it was.
  PARAMO_RETURN_IF_ERROR(clients_->Poll());
  const Requests requests(scene);
  summary.unended += CountUnended(requests.histories(), whole_ns);
  summary.health += JudgeHealth(requests.histories(), samples);
  if (summary.unended > 0) {
    return absl::DeadlineExceededError(
        "requests reached their deadline although the cluster was whole");
  }
  if (summary.health.ok_while_failing > 0) {
    return absl::InternalError("health was ok while requests failed");
  }
  return bulk_ == nullptr ? absl::OkStatus() : bulk_->status();
}

// Requests that met it: when it came, or, if it lasts, while it lasted. A
// killed client leaves its own open for ever.
uint64_t Run::InFlight(const Fault& fault, int64_t begin_ns,
                       int64_t injected_ns, int64_t healed_ns) const {
  const Concerns on_target = On(fault);
  if (fault.victim() != 0) return clients_->InFlight(injected_ns, on_target);
  if (fault.sudden()) return clients_->InFlight(begin_ns, on_target);
  uint64_t most = 0;
  for (int i = 0; i <= kLooks; ++i) {
    const int64_t at_ns = injected_ns + (healed_ns - injected_ns) * i / kLooks;
    most = std::max(most, clients_->InFlight(at_ns, on_target));
  }
  return most;
}

void Run::Tell(const FaultRecord& fault) {
  report_.Json(ToJson(fault));
  report_.Text(absl::StrFormat(
      "%-17s %-12s %4d in flight, held %.2f s, outage %.0f ms%s%s%s%s",
      fault.kind, fault.target, fault.in_flight,
      absl::ToDoubleSeconds(fault.length),
      absl::ToDoubleMilliseconds(fault.outage),
      fault.detail.empty() ? "" : "; ", fault.detail,
      fault.not_landed.empty() ? "" : "; does not count: ", fault.not_landed));
}

// Every kind in turn, in an order drawn anew each round.
absl::Status Run::Faults(Summary& summary) {
  uint64_t landed = 0;
  std::vector<FaultKind> round;
  for (uint64_t tries = 0; landed < options_.faults && !kinds_.empty();
       ++tries) {
    if (tries >= kTriesPerFault * options_.faults) {
      return absl::UnavailableError("too many faults did not land");
    }
    if (round.empty()) {
      round = kinds_;
      for (size_t i = round.size(); i > 1; --i) {
        std::swap(round[i - 1], round[random_.Below(i)]);
      }
    }
    const FaultKind kind = round.back();
    round.pop_back();
    PARAMO_ASSIGN_OR_RETURN(const FaultRecord fault, OneFault(kind, summary));
    summary.Add(fault);
    landed += fault.not_landed.empty() ? 1 : 0;
    Tell(fault);
    if (fault.hurt > 0) {
      return absl::UnavailableError(absl::StrCat(
          fault.kind, " of ", fault.target, " hurt ", fault.hurt, " pushes"));
    }
  }
  return absl::OkStatus();
}

absl::Status Run::Judge(Summary& summary) {
  health_.reset();
  if (bulk_ != nullptr) bulk_->Stop();
  absl::Status status = clients_->StopAll(kClientsStopWithin);
  if (absl::Status polled = clients_->Poll(); status.ok()) status = polled;
  absl::Status whole = cluster_->WaitUntilWhole(kWholeWithin);
  if (absl::IsCancelled(whole)) return whole;  // half of it would look lost
  if (status.ok()) status = whole;
  // Reading the tables back would count as fetches.
  storage_.Read(*cluster_);
  summary.storage = storage_.Total(*cluster_);
  if (bulk_ != nullptr) {
    summary.bulk_requests = bulk_->history().size();
    status.Update(bulk_->PullAll());
    status.Update(bulk_->status());
  }
  if (options_.small_disks) {
    status.Update(CheckSmallDisks(*cluster_, options_.replicas));
    if (DiskBytesFor(kinds_, 0) == 0 &&
        cluster_->CountLogLines(kDiskFullMessage) > refusals_before_) {
      status.Update(absl::InternalError("a copy has filled a small disk"));
    }
  }
  // What cannot be read is not there.
  auto evidence = Gather(*cluster_, layout_, rule_);
  if (status.ok()) status = evidence.status();
  summary.verdict = JudgeAll(evidence.ok() ? *evidence : Evidence(), layout_,
                             clients_->histories(), report_);
  summary.divergent_replicas = cluster_->CountDivergent();
  if (!status.ok() || !options_.evict) return status;
  // A killed server misses records, which its primary keeps only if the rule
  // needs the whole log.
  const bool copies = options_.replicas > 1 && !rule_.has_state() &&
                      summary.faults_landed.contains(Name(FaultKind::kKill9));
  return CheckExercised(summary.storage, copies);
}

}  // namespace

Summary RunChaos(const RunOptions& options, cli::Workplace& workplace,
                 Isolation& isolation, cli::Interrupt& interrupt,
                 Report& report) {
  const absl::Time start = absl::Now();
  Summary summary;
  summary.seed = options.seed;
  summary.faults_requested = options.faults;
  Run run(options, workplace, isolation, interrupt, report);
  absl::Status status = run.Start(summary);
  if (status.ok()) {
    status = run.Faults(summary);
    // Also of a run that broke off: what it did is judged.
    if (absl::Status judged = run.Judge(summary); status.ok()) status = judged;
  }
  if (!status.ok()) summary.error = ToString(status);
  summary.duration = absl::Now() - start;
  return summary;
}

}  // namespace paramo::chaos
