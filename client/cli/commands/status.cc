// `paramo status`, `paramo job ...`: what a cluster is doing.
#include <algorithm>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "client/cli/cluster_control.h"
#include "client/cli/cluster_health.h"
#include "client/cli/commands.h"
#include "client/cli/commands/federation.h"
#include "client/cli/demo/staleness.h"
#include "client/cli/describe.h"
#include "client/cli/limits/quota.h"
#include "client/cli/limits/rebuild_limit.h"
#include "client/cli/memory_records.h"
#include "client/cli/pending_moves.h"
#include "client/cli/snapshot/operations.h"
#include "client/cli/snapshot/stages.h"
#include "client/cli/terminal.h"
#include "client/core/control/control.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/health/old_jobs.h"
#include "common/health/shard_health.h"
#include "common/tls/credentials.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::cli {
namespace {

// A heading and its table; nothing when there are no rows.
std::string Section(const std::string& title, const Records& records) {
  if (records.empty()) return absl::StrCat("\nno ", title, "\n");
  return absl::StrCat("\n", records.Table());
}

// Which of the addresses are coordinators, and which one leads.
Records CoordinatorRecords(const std::vector<health::Process>& processes) {
  Records records({"coordinator", "state"});
  for (const health::Process& process : processes) {
    if (process.role != health::Process::kCoordinator) continue;
    const bool leads =
        health::MetricOf(process, "paramo_coordinator_leading") == 1;
    const char* state = leads ? "not serving" : "stands by";
    if (health::IsServingCoordinator(process)) state = "leads";
    records.Add({process.address, process.status.ok() ? state : "no answer"});
  }
  return records;
}

// `paramo table describe` shows the other settings.
Records TableOverview(const v1::ClusterState& state) {
  Records records({"table", "id", "dim", "shape", "rule"});
  for (const v1::Table& table : state.tables()) {
    const v1::TableSpec& spec = table.spec();
    records.Add({spec.name(), table.id(), spec.dim(), ShapeText(spec),
                 spec.rule().name()});
  }
  return records;
}

std::string QuotaSection(const client::Answer<v1::ListQuotasReply>& quotas) {
  if (!quotas.ok()) {
    return absl::StrCat("\nquotas unknown: ", quotas.status().message(), "\n");
  }
  const Records records = QuotaRecords(**quotas);
  return records.empty() ? "" : Section("quotas", records);
}

// Empty if the coordinator is away, or is of a release without the list.
std::string OperationSection(
    const client::Answer<v1::ListOperationsReply>& list) {
  if (!list.ok() || (*list)->operations().empty()) return "";
  const std::string awaited = NameAwaitedOperations(**list);
  return absl::StrCat(
      Section("operations", OperationRecords(**list)),
      awaited.empty() ? "" : "drains and moves wait for " + awaited + "\n");
}

absl::StatusOr<std::string> StatusText(const ClusterFlags& flags) {
  ClusterControl control(flags);
  PARAMO_ASSIGN_OR_RETURN(auto state, control.State(flags.timeout));
  KeepOwnTables(flags.tls, *state);
  // Any server has the rest, when the coordinator is away or is not named.
  const auto jobs =
      control.ListRecentJobs(health::kFinishedJobsShown, flags.timeout);
  const uint32_t old_jobs = jobs.ok() ? (*jobs)->finished_omitted() : 0;
  const ClusterHealth checked = FetchHealth(control, *state, kStatsTime);
  client::Answer<v1::ListQuotasReply> quotas =
      std::make_unique<v1::ListQuotasReply>();
  if (!state->quotas().empty()) {
    quotas = jobs.ok() ? control.ListQuotas(flags.timeout) : jobs.status();
  }
  const client::Answer<v1::ListOperationsReply> operations =
      jobs.ok() ? control.ListOperations(kStatsTime) : jobs.status();
  const Records coordinators = CoordinatorRecords(checked.processes);
  const Records problems = FindingRecords(health::Problems(checked.findings));
  const Records servers =
      ServerRecords(*state, checked.processes, /*with_traffic=*/true);
  const Records memory = ServerMemoryRecords(*state, checked.processes);
  const Records table_memory = TableMemoryRecords(*state, checked.processes);
  const char* verdict =
      health::VerdictName(health::WorstVerdict(checked.findings));
  const std::string id =
      absl::StrCat(absl::Hex(state->cluster_id(), absl::kZeroPad16));
  const uint64_t limit = state->rebuild_bytes_per_second();
  uint32_t unplaced = 0, offline = 0;
  for (const v1::Shard& shard : state->shards()) {
    unplaced += shard.primary() == 0;
    offline += IsOffline(*state, shard);
  }
  if (flags.json()) {
    const JsonValue json = JsonValue::Object(
        {{"cluster", id},
         {"version", state->version()},
         {"shards", state->shard_count()},
         {"unplaced", unplaced},
         {"offline", offline},
         {"health", verdict},
         {"replicas", state->replicas()},
         {"rebuild_bytes_per_second", limit},
         {"moves", MovesJson(state->moves())},
         {"operations", operations.ok() ? OperationRecords(**operations).Json()
                                        : JsonValue()},
         {"problems", problems.Json()},
         {"coordinators", coordinators.Json()},
         {"servers", servers.Json()},
         {"tables", TableRecords(*state).Json()},
         {"memory", memory.Json()},
         {"table_memory", table_memory.Json()},
         {"quotas", quotas.ok() ? QuotaRecords(**quotas).Json() : JsonValue()},
         {"jobs", jobs.ok() ? JobRecords(**jobs).Json() : JsonValue()}});
    return json.Dump() + "\n";
  }
  return absl::StrCat(
      "cluster ", id, "  shards ", state->shard_count(),
      unplaced == 0 ? "" : absl::StrCat(" (", unplaced, " without a primary)"),
      "  replicas ", state->replicas(), "  state version ", state->version(),
      "  health ", verdict, "\n", NoLeaderText(checked.processes),
      limit == 0 ? ""
                 : RebuildLimitText(limit) +
                       "; `paramo cluster rebuild-limit` changes that\n",
      MovesText(state->moves()), StagesText(flags, *state),
      MostAreDown(*state)
          ? "more than half of the servers are down: nothing is moved, and "
            "a primary that starts again may have to wait, until half are "
            "up\n"
          : "",
      problems.empty() ? "" : Section("problems", problems),
      OperationSection(operations),
      coordinators.empty() ? "" : Section("coordinators", coordinators),
      Section("servers", servers),
      memory.empty() ? "" : Section("memory", memory),
      Section("tables", TableOverview(*state)),
      table_memory.empty() ? "" : Section("table memory", table_memory),
      TableSummaryText(*state, checked.processes), QuotaSection(quotas),
      jobs.ok()
          ? Section("jobs", JobRecords(**jobs))
          : absl::StrCat("\njobs unknown: ", jobs.status().message(), "\n"),
      old_jobs == 0 ? ""
                    : absl::StrCat("older finished jobs: ", old_jobs,
                                   "; see `paramo job list`\n"));
}

absl::StatusOr<std::string> JobListText(const ClusterFlags& flags) {
  ClusterControl control(flags);
  PARAMO_ASSIGN_OR_RETURN(auto jobs, control.ListJobs(flags.timeout));
  const Records records = JobRecords(*jobs);
  if (flags.json()) return records.Json().Dump() + "\n";
  return records.empty() ? "no jobs\n" : records.Table();
}

// Falls back to a federation of that name.
absl::StatusOr<v1::JobReport> FetchJob(client::Control& control,
                                       const std::string& name,
                                       absl::Duration timeout) {
  const auto job = control.DescribeJob(name, timeout);
  if (job.ok()) return **job;
  if (!absl::IsNotFound(job.status())) return job.status();
  PARAMO_ASSIGN_OR_RETURN(const auto list, control.ListJobs(timeout));
  for (const v1::JobReport& federation : list->federations()) {
    if (federation.spec().name() == name) return federation;
  }
  return job.status();
}

JsonValue StepPartsJson(const StepParts& parts) {
  return JsonValue::Object({{"compute_ms", parts.compute_ms},
                            {"servers_ms", parts.servers_ms},
                            {"workers_ms", parts.workers_ms},
                            {"note", parts.note}});
}

std::string StepPartsText(const StepParts& parts) {
  if (parts.compute_ms + parts.servers_ms + parts.workers_ms == 0) return "";
  return absl::StrFormat(
      "\nmean step: compute %.1f ms, waiting for servers %.1f ms, waiting for "
      "other workers %.1f ms\n%s%s",
      parts.compute_ms, parts.servers_ms, parts.workers_ms, parts.note,
      parts.note.empty() ? "" : "\n");
}

// A worker that has finished before all have joined is not awaited again.
std::string MissingWorkersText(const v1::JobReport& job) {
  const int64_t missing =
      int64_t{job.spec().workers()} -
      std::ranges::count_if(job.workers(), [](const v1::WorkerReport& worker) {
        return worker.live() || worker.left_because() == "done";
      });
  if (job.state().phase() != v1::JOB_PHASE_WAITING || missing <= 0) return "";
  if (!job.replaced_by().empty()) {
    return absl::StrCat("\njob ", job.replaced_by(),
                        " has taken over the model, so no worker can join\n");
  }
  return absl::StrCat("\nwaiting for ", missing, " of ", job.spec().workers(),
                      " workers to join; the job's `workers` sets that "
                      "number\n");
}

absl::StatusOr<std::string> JobText(const ClusterFlags& flags,
                                    const std::string& name) {
  ClusterControl control(flags);
  v1::ListJobsReply one;
  v1::JobReport* const job = one.add_jobs();
  PARAMO_ASSIGN_OR_RETURN(*job, FetchJob(control, name, flags.timeout));
  const StepParts parts = MeanStepParts(*job);
  const Records workers = WorkerRecords(*job);
  const Staleness staleness = AskStaleness(control, name, flags.timeout);
  if (flags.json()) {
    const JsonValue json = JsonValue::Object(
        {{"job", JobRecords(one).Json()},
         {"workers", workers.Json()},
         {"verdict", StepVerdict(*job)},
         {"step", StepPartsJson(parts)},
         {"awaited", JsonValue::Array(job->holdup().workers())},
         {"staleness", staleness.Json()},
         {"batches_repeated", job->batches_repeated()},
         {"error", job->error()},
         {"definition", job->spec().definition()}});
    return json.Dump() + "\n";
  }
  const std::string verdict = StepVerdict(*job);
  return absl::StrCat(
      JobRecords(one).Table(), Section("workers", workers),
      StepPartsText(parts),
      verdict.empty() ? "" : absl::StrCat("\n", verdict, "\n"),
      MissingWorkersText(*job),
      staleness.empty()
          ? ""
          : absl::StrCat("\nstaleness: ", staleness.Sentence(),
                         " (of all jobs with this name, since the servers "
                         "started)\n"),
      "\nbatches repeated after a failure: ",
      job->batches_repeated() > 0 ? "at most " : "", job->batches_repeated(),
      job->error().empty()
          ? ""
          : absl::StrCat("\nerror: ", Printable(job->error(), 512)),
      "\n");
}

int Show(const absl::StatusOr<std::string>& text) {
  if (!text.ok()) return Fail(text.status());
  Print(*text);
  return kExitOk;
}

}  // namespace

int RunStatus(const Args& args) {
  ClusterFlags flags;
  Config config("paramo status",
                "shows a cluster's health, servers, tables and jobs");
  flags.AddTo(config);
  bool watches = false;
  config.Switch("watch", watches, "repeat every two seconds until Ctrl-C")
      .FlagOnly();
  config.Example("paramo status --address 127.0.0.1:7700");
  config.Example("PARAMO_ADDRESS=127.0.0.1:7700 paramo status --output json");
  if (auto status = config.ParseMain(args)) return *status;
  if (!watches) return Show(StatusText(flags));
  Watch(/*redraws=*/!flags.json(), [&flags] { return StatusText(flags); });
  return kExitOk;
}

int RunJobList(const Args& args) {
  ClusterFlags flags;
  Config config("paramo job list", "lists the jobs of a cluster");
  flags.AddTo(config);
  config.Example("paramo job list --output json");
  if (auto status = config.ParseMain(args)) return *status;
  return Show(JobListText(flags));
}

int RunJobDescribe(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo job describe", "shows a job and its workers");
  config.Positional("job", name, "the job's name");
  flags.AddTo(config);
  config.Example("paramo job describe fashion");
  if (auto status = config.ParseMain(args)) return *status;
  return Show(JobText(flags, name));
}

int RunJobStop(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo job stop",
                "stops a job after its current step, and keeps its progress");
  config.Positional("job", name, "the job's name");
  flags.AddTo(config);
  config.Example("paramo job stop fashion");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  const auto before = control.DescribeJob(name, flags.timeout);
  if (absl::IsUnavailable(before.status()) ||
      absl::IsDeadlineExceeded(before.status())) {
    return Fail(before.status());
  }
  absl::Status stopped = control.StopJob(name, flags.timeout);
  if (absl::IsNotFound(stopped)) {
    const absl::Status federation = StopFederation(flags, name);
    if (!absl::IsNotFound(federation)) stopped = federation;
  }
  if (!stopped.ok()) return Fail(stopped);
  const char* outcome = " will stop after its current step";
  const bool is_stopping =
      !before.ok() ||
      std::ranges::any_of((*before)->workers(), &v1::WorkerReport::live);
  if (before.ok() && (*before)->state().phase() == v1::JOB_PHASE_STOPPED) {
    outcome = is_stopping ? " is already stopping" : " is already stopped";
  } else if (!is_stopping) {
    outcome = " is stopped; it had no live workers";
  }
  return ShowDone(flags, absl::StrCat("job ", name, outcome),
                  {{"job", name}, {"stopping", is_stopping}});
}

int RunJobDelete(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo job delete",
                "deletes a job's progress, but keeps its model");
  config.Positional("job", name, "the job's name");
  bool yes = false;
  config.Switch("yes", yes, "accepted as in other deletions, and not needed")
      .FlagOnly();
  flags.AddTo(config);
  config.Example("paramo job delete fashion");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  const absl::Status deleted = control.DeleteJob(name, flags.timeout);
  if (!deleted.ok()) return Fail(deleted);
  return ShowDone(flags, absl::StrCat("deleted job ", name),
                  {{"job", name}, {"deleted", true}});
}

}  // namespace paramo::cli
