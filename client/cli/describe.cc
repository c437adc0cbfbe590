#include "client/cli/describe.h"

#include <algorithm>
#include <iterator>
#include <map>
#include <utility>
#include <vector>
#include <array>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "client/cli/commands/gradient_spec.h"
#include "client/cli/memory_records.h"
#include "common/codec/codec.h"
#include "common/config/value.h"
#include "common/health/holdup_watch.h"
#include "common/health/outage.h"
#include "common/health/shard_health.h"
#include "common/health/shard_service.h"
#include "common/health/sickness_checks.h"
#include "common/routing/storage_formats.h"
#include "paramo/job.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

// "JOB_PHASE_RUNNING" -> "running".
std::string Lower(absl::string_view name, absl::string_view prefix) {
  if (absl::StartsWith(name, prefix)) name.remove_prefix(prefix.size());
  return absl::AsciiStrToLower(name);
}

}  // namespace

std::string ShapeText(const v1::TableSpec& spec) {
  if (!spec.has_tensor()) return "sparse";
  return absl::StrCat("[", absl::StrJoin(spec.tensor().shape(), ", "), "]");
}

std::string RuleText(const v1::UpdateRule& rule) {
  // Sorted: a protobuf map has no order.
  std::map<std::string, double> params(rule.params().begin(),
                                       rule.params().end());
  std::string out = rule.name();
  for (const auto& param : params) {
    absl::StrAppend(&out, " ", param.first, "=", param.second);
  }
  return out;
}

std::string InitializerText(const v1::Initializer& initializer) {
  const std::string kind =
      absl::AsciiStrToLower(v1::Initializer::Kind_Name(initializer.kind()));
  switch (initializer.kind()) {
    case v1::Initializer::CONSTANT:
    case v1::Initializer::UNIFORM:
    case v1::Initializer::NORMAL:
      return absl::StrCat(kind, ":", initializer.a());
    case v1::Initializer::XAVIER:
      return absl::StrCat(kind, ":", initializer.fan_in(), ",",
                          initializer.fan_out());
    case v1::Initializer::UNIFORM_RANGE:
      return absl::StrCat("uniform:", initializer.low(), ",",
                          initializer.high());
    case v1::Initializer::TRUNCATED_NORMAL:
      return absl::StrCat("truncated-normal:", initializer.mean(), ",",
                          initializer.a(), ",", initializer.low(), ",",
                          initializer.high());
    default:
      return kind;
  }
}

std::string SyncText(const v1::Sync& sync) {
  Sync policy(static_cast<Sync::Kind>(static_cast<int>(sync.kind())));
  policy.staleness = sync.staleness();
  policy.backup_workers = sync.backup_workers();
  policy.quorum = sync.quorum();
  policy.deadline = std::chrono::milliseconds(sync.deadline_ms());
  return policy.ToString();
}

std::string PhaseText(int phase) {
  return Lower(v1::JobPhase_Name(static_cast<v1::JobPhase>(phase)),
               "JOB_PHASE_");
}

// What became of the servers that have, or had, all of a shard.
struct Holders {
  std::vector<uint32_t> up;
  std::vector<uint32_t> down;
  // Up, as another incarnation: what they have now may lack something.
  std::vector<uint32_t> without;
};

static Holders HoldersOf(const v1::ClusterState& state,
                         const v1::Shard& shard) {
  Holders holders;
  for (const v1::Replica& replica : shard.in_sync()) {
    for (const v1::Server& server : state.servers()) {
      if (server.id() != replica.server()) continue;
      const bool same = server.incarnation() == replica.incarnation() &&
                        !IsOutdated(shard, server.id());
      (server.status() != v1::SERVER_STATUS_UP ? holders.down
       : same                                  ? holders.up
                                               : holders.without)
          .push_back(server.id());
    }
  }
  return holders;
}

void KeepOwnTables(const tls::CredentialsPtr& tls, v1::ClusterState& state) {
  if (tls == nullptr) return;
  const std::string prefix = tls->Current()->identity.prefix;
  auto& tables = *state.mutable_tables();
  tables.erase(std::remove_if(tables.begin(), tables.end(),
                              [&](const v1::Table& table) {
                                return !table.spec().name().starts_with(prefix);
                              }),
               tables.end());
}

bool IsOffline(const v1::ClusterState& state, const v1::Shard& shard) {
  return shard.in_sync_size() > 0 && HoldersOf(state, shard).up.empty();
}

std::string OfflineText(const v1::ClusterState& state, const v1::Shard& shard) {
  if (!IsOffline(state, shard)) return "";
  const Holders holders = HoldersOf(state, shard);
  std::string text = absl::StrCat("No server that has all of shard ",
                                  shard.id(), " is up, so it is not served.\n");
  if (!holders.without.empty()) {
    absl::StrAppend(
        &text,
        "Came back without all of it (lost or damaged files are told "
        "in the server's log, which says where they are kept): ",
        absl::StrJoin(holders.without, ", "), ".\n");
  }
  for (const v1::Server& server : state.servers()) {
    if (std::ranges::count(server.damaged_shards(), shard.id()) > 0 &&
        !server.damage().empty()) {
      absl::StrAppend(&text, "Server ", server.id(),
                      " reports: ", server.damage(), ".\n");
    }
  }
  const auto outage = health::ExplainOutage(state, std::array{shard.id()});
  if (outage && outage->kind != health::Outage::Kind::kReplicasDown) {
    absl::StrAppend(&text, "Cause: ", outage->cause,
                    ".\nAdvice: ", outage->advice, ".\n");
  }
  if (!holders.down.empty() &&
      (!outage || outage->kind <= health::Outage::Kind::kReplicasDown)) {
    absl::StrAppend(&text, "Start again, they may have it: ",
                    absl::StrJoin(holders.down, ", "), ".\n");
  }
  absl::StrAppend(
      &text,
      "Otherwise stop such a server and restore its data directory from "
      "a copy, or accept that something is lost:\n"
      "  paramo shard unsafe-promote ",
      shard.id(),
      " --server SERVER    go on with what that one has\n"
      "  paramo shard unsafe-promote ",
      shard.id(),
      " --empty            begin without any data\n"
      "Both say first what would be lost. `paramo cluster recover` does the "
      "same for all offline shards.\n");
  return text;
}

std::string LostShardsText(const v1::ClusterState& state) {
  std::vector<uint32_t> lost;
  for (const v1::Shard& shard : state.shards()) {
    if (IsOffline(state, shard) && HoldersOf(state, shard).down.empty()) {
      lost.push_back(shard.id());
    }
  }
  if (lost.empty()) return "";
  return absl::StrCat(
      "All servers that had all of these shards came back without it, and they "
      "are offline: ",
      absl::StrJoin(lost, ", "), ".\n`paramo shard describe ", lost[0],
      "` says the way out; `paramo cluster recover` handles all of them.\n");
}

static std::string ServerState(const v1::Server& server,
                               const health::Process* process) {
  // A stalled disk can block the probes too.
  if (server.out_of_reach() && !IsStalled(server)) {
    return "out of reach";
  }
  if (const char* sickness = health::SicknessName(server)) return sickness;
  if (process != nullptr && process->unreachable) {
    return health::DeniesObserver(*process) ? "denies access" : "no answer";
  }
  return Lower(v1::ServerStatus_Name(server.status()), "SERVER_STATUS_");
}

Records ServerRecords(const v1::ClusterState& state,
                      const std::vector<health::Process>& processes,
                      bool with_traffic) {
  std::map<uint32_t, uint32_t> led, held;
  for (const v1::Shard& shard : state.shards()) {
    ++led[shard.primary()];
    for (const v1::Replica& replica : shard.in_sync()) {
      ++held[replica.server()];
    }
  }
  std::vector<std::string> columns = {
      "server",   "address", "status",  "drained", "shards",
      "replicas", "damaged", "metrics", "build",   "name",
      "zone",     "copyset", "host"};
  if (with_traffic) columns.emplace_back("traffic");
  Records records(std::move(columns));
  for (const v1::Server& server : state.servers()) {
    const health::Process* process = health::FindServer(processes, server);
    std::vector<Cell> row = {server.id(),
                             server.address(),
                             ServerState(server, process),
                             server.drained(),
                             led[server.id()],
                             held[server.id()],
                             server.damaged_shards_size(),
                             server.metrics_address(),
                             server.build(),
                             server.name(),
                             server.zone(),
                             server.copyset(),
                             server.host()};
    if (with_traffic) row.push_back(ServerTrafficCell(process));
    records.Add(std::move(row));
  }
  return records;
}

Records EmptyTableRecords() {
  return Records({"table", "id", "version", "dim", "shape", "rule",
                  "initializer", "gradients", "durability", "codec",
                  "memory_budget", "admit_after", "expire_after", "storage",
                  "max_rows"});
}

// As --durability takes it.
static const char* DurabilityText(v1::Durability durability) {
  switch (durability) {
    case v1::DURABILITY_REPLICATED:
      return "replicated";
    case v1::DURABILITY_SYNCED:
      return "synced";
    default:
      return "logged";
  }
}

// As --codec takes it; the number of one that this build does not have.
static std::string CodecText(uint32_t id) {
  const auto codec = FindCodec(id);
  return codec.ok() ? (*codec)->name : absl::StrCat(id);
}

void AddTable(const v1::Table& table, Records& records) {
  const v1::TableSpec& spec = table.spec();
  records.Add(
      {spec.name(), table.id(), table.version(), spec.dim(), ShapeText(spec),
       RuleText(spec.rule()), InitializerText(spec.initializer()),
       GradientText(spec), DurabilityText(spec.durability()),
       CodecText(spec.codec()),
       spec.memory_budget() == 0
           ? "none"
           : FormatSize(static_cast<int64_t>(spec.memory_budget())),
       std::max(spec.admit_after(), 1u),
       spec.expire_after_seconds() == 0
           ? "never"
           : absl::FormatDuration(absl::Seconds(spec.expire_after_seconds())),
       StorageFormatName(spec.storage()), spec.max_rows()});
}

Records TableRecords(const v1::ClusterState& state) {
  Records records = EmptyTableRecords();
  for (const v1::Table& table : state.tables()) AddTable(table, records);
  return records;
}

static std::string WorkerStatus(const v1::WorkerReport& worker) {
  if (!worker.live()) return worker.left_because();
  return worker.unconfirmed() ? "unconfirmed" : "live";
}

// Workers report 0 for a figure that they do not measure.
static Cell MeasuredCell(double value) {
  return value == 0 ? Cell::Unknown() : Cell(value);
}

// Steps without any example were not counted.
static Cell ExamplesCell(uint64_t examples, bool has_stepped) {
  return examples == 0 && has_stepped ? Cell::Unknown() : Cell(examples);
}

static bool HasStepped(const v1::WorkerReport& worker) {
  return worker.progress().step_ms_p50() > 0;
}

// New workers can continue a job that has failed, so that is no phase of its
// own in the coordinator.
static std::string JobPhaseText(const v1::JobReport& job) {
  if (job.state().phase() != v1::JOB_PHASE_STOPPED && !job.error().empty() &&
      std::ranges::none_of(job.workers(), &v1::WorkerReport::live)) {
    return "failed";
  }
  return job.replaced_by().empty() ? PhaseText(job.state().phase())
                                   : "replaced";
}

Records JobRecords(const v1::ListJobsReply& jobs) {
  Records records({"job", "phase", "sync", "workers", "live", "deaths",
                   "data_shards", "finished", "examples", "metric_name",
                   "metric", "unconfirmed"});
  for (const v1::JobReport& job : jobs.jobs()) {
    uint32_t live = 0;
    for (const v1::WorkerReport& worker : job.workers()) live += worker.live();
    const auto unconfirmed =
        std::ranges::count_if(job.workers(), &v1::WorkerReport::unconfirmed);
    Cell metric(job.metric());  // programs tell its absence by its name
    if (job.metric_name().empty()) metric.text = Cell::Unknown().text;
    records.Add({job.spec().name(), JobPhaseText(job),
                 SyncText(job.spec().sync()), job.spec().workers(), live,
                 job.deaths(), job.data_shards(), job.data_shards_finished(),
                 ExamplesCell(job.examples(),
                              std::ranges::any_of(job.workers(), HasStepped)),
                 job.metric_name(), metric, unconfirmed});
  }
  return records;
}

Records WorkerRecords(const v1::JobReport& job) {
  Records records({"worker", "host", "pid", "state", "clock", "examples",
                   "loss", "step_ms_p50", "step_ms_p99", "input_ms", "pull_ms",
                   "compute_ms", "push_ms", "wait_ms", "silent_ms", "rank",
                   "activity"});
  for (const v1::WorkerReport& worker : job.workers()) {
    const v1::WorkerProgress& progress = worker.progress();
    const v1::WorkerActivity& now = progress.activity();
    const auto state = worker.live() ? now.state() : now.UNKNOWN;
    Cell input(progress.input_ms());  // programs add up the parts of a step
    if (progress.input_ms() == 0) input.text = Cell::Unknown().text;
    records.Add({worker.worker(), worker.host(), worker.pid(),
                 WorkerStatus(worker), progress.clock(),
                 ExamplesCell(progress.examples(), HasStepped(worker)),
                 MeasuredCell(progress.loss()), progress.step_ms_p50(),
                 progress.step_ms_p99(), input, progress.pull_ms(),
                 progress.compute_ms(), progress.push_ms(), progress.wait_ms(),
                 worker.silent_ms(),
                 now.has_rank() ? now.rank() : worker.worker(),
                 Lower(v1::WorkerActivity::State_Name(state), "")});
  }
  return records;
}

namespace {

// What a worker spends its own time on.
double OwnMs(const v1::WorkerProgress& progress) {
  return progress.input_ms() + progress.compute_ms();
}

std::string LargestPart(const v1::WorkerProgress& progress) {
  const std::pair<double, const char*> parts[] = {
      {progress.input_ms(), "reading its data"},
      {progress.pull_ms(), "waiting for parameters"},
      {progress.compute_ms(), "computing"},
      {progress.push_ms(), "waiting for pushes to be answered"},
      {progress.wait_ms(), "waiting for other workers"}};
  return std::max_element(std::begin(parts), std::end(parts))->second;
}

// Returns the live workers that have reported a step.
std::vector<const v1::WorkerReport*> TimedWorkers(const v1::JobReport& job) {
  std::vector<const v1::WorkerReport*> live;
  for (const v1::WorkerReport& worker : job.workers()) {
    if (worker.live() && worker.progress().step_ms_p50() > 0) {
      live.push_back(&worker);
    }
  }
  return live;
}

// A worker counts as slow when its own time is half again the median's.
std::string StepTimeVerdict(const v1::JobReport& job) {
  std::vector<const v1::WorkerReport*> live = TimedWorkers(job);
  if (live.empty()) return "";
  std::sort(live.begin(), live.end(), [](const auto* a, const auto* b) {
    return OwnMs(a->progress()) < OwnMs(b->progress());
  });
  const v1::WorkerReport& median = *live[(live.size() - 1) / 2];
  const v1::WorkerReport& slowest = *live.back();
  std::string text = absl::StrFormat("a step takes %.1f ms, most of it %s",
                                     median.progress().step_ms_p50(),
                                     LargestPart(median.progress()));
  if (live.size() > 1 &&
      OwnMs(slowest.progress()) > 1.5 * OwnMs(median.progress())) {
    absl::StrAppendFormat(
        &text, "; worker %d is slow: %.1f ms of its own per step against %.1f",
        slowest.worker(), OwnMs(slowest.progress()), OwnMs(median.progress()));
    const auto kind = job.spec().sync().kind();
    const double lag = OwnMs(slowest.progress()) - OwnMs(median.progress());
    if (kind == v1::Sync::BSP || kind == v1::Sync::SSP ||
        median.progress().wait_ms() >= lag / 2) {
      absl::StrAppend(&text, ", and the others wait for it");
    }
    absl::StrAppend(&text, "; it is ", health::NameWorker(job, slowest));
  }
  return text;
}

// Empty unless a pull or push takes much longer than the reported steps did.
std::string RequestWaitVerdict(const v1::JobReport& job) {
  constexpr double kWaitMsMin = 5000;
  double longest_ms = 0;
  for (const v1::WorkerReport& worker : job.workers()) {
    const v1::WorkerActivity& now = worker.progress().activity();
    const auto ms = static_cast<double>(now.state_ms());
    if (worker.live() && now.state() == v1::WorkerActivity::AWAITS_SERVERS &&
        ms >= std::max(kWaitMsMin, 2 * worker.progress().step_ms_p99())) {
      longest_ms = std::max(longest_ms, ms);
    }
  }
  if (longest_ms == 0) return "";
  return absl::StrFormat(
      "a pull or push has waited for %.0f s, and the times are those of "
      "earlier steps; see `paramo status`",
      longest_ms / 1000);
}

}  // namespace

std::string StepVerdict(const v1::JobReport& job) {
  const std::string holdup = health::DescribeHoldup(job.holdup());
  if (job.holdup().kind() != v1::JobHoldup::BLOCKED) {
    std::string times = RequestWaitVerdict(job);
    if (times.empty()) times = StepTimeVerdict(job);
    return times.empty() ? holdup : times;
  }
  return holdup;  // the times are those of the steps before it
}

StepParts MeanStepParts(const v1::JobReport& job) {
  StepParts parts;
  const std::vector<const v1::WorkerReport*> live = TimedWorkers(job);
  for (const v1::WorkerReport* worker : live) {
    const v1::WorkerProgress& progress = worker->progress();
    parts.compute_ms += OwnMs(progress) / live.size();
    parts.servers_ms += (progress.pull_ms() + progress.push_ms()) / live.size();
    parts.workers_ms += progress.wait_ms() / live.size();
    if (progress.activity().has_collectives()) {
      parts.note =
          "the workers also use torch.distributed; waits in its collectives "
          "may count as compute";
    }
  }
  return parts;
}

}  // namespace paramo::cli
