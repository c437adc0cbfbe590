#include "worker/step/job_tables.h"

#include <algorithm>
#include <set>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "client/model/row_limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/model/joined_rows.h"
#include "common/routing/write_mark.h"
#include "paramo/job.h"
#include "paramo/records.h"
#include "worker/step/client_status.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/dense_tensors.h"
#include "worker/step/job_identity.h"
#include "worker/step/stored/job_claim.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

// Needs no data, so that a job in shares is checked before its survey.
std::vector<TableSpec> ModelSpecs(const Workload& work) {
  std::vector<TableSpec> specs;
  if (work.model != nullptr) {
    for (const TensorInfo& tensor : work.model->tensors()) {
      specs.push_back(TensorSpecOf(work.job, tensor, specs.size()));
    }
    return specs;
  }
  if (!work.job.classifier() && work.sparse == nullptr) return specs;
  for (const SparseTable& table : work.job.classifier()
                                      ? work.job.feature_model.StoredTables()
                                      : work.sparse->tables()) {
    specs.push_back(TableSpecOf(work.job, table, specs.size()));
  }
  return specs;
}

// Whether a built-in model of any kind has a table PREFIX.`name`.
bool IsBuiltIn(absl::string_view name) {
  constexpr absl::string_view kNames[] = {
      "weight",   "bias",       "embedding", "source", "target", "schema",
      "stopping", "checkpoint", "residuals", "model",  "uses",   kJoinedTable};
  if (!absl::ConsumePrefix(&name, "best0."))
    absl::ConsumePrefix(&name, "best1.");
  return std::ranges::contains(kNames, name) ||
         (name.size() > 1 && (name[0] == 'w' || name[0] == 'b') &&
          name.find_first_not_of("0123456789", 1) == absl::string_view::npos);
}

bool ContinuesStoppedJob(const JobReport& job, const Workload& work) {
  if (work.train == nullptr && work.shares == nullptr) return false;
  return IsStoppedWithWork(job, work).value_or(false);
}

absl::Status ExplainDifference(Cluster& cluster, const JobFile& job,
                               const std::vector<TableSpec>& specs,
                               std::string text) {
  if (absl::StrContains(text, "rule.params.") ||
      absl::StrContains(text, "schedule") ||
      absl::StrContains(text, "clipping")) {
    text = text.substr(0, text.find("; if `paramo table alter` changed it"));
    text +=
        "; to go on with the new values, set them with `paramo table alter` on "
        "each of";
    for (const TableSpec& spec : specs) absl::StrAppend(&text, " ", spec.name);
    text += " (for a rule's parameter, with --param NAME=NUMBER)";
  }
  return absl::AlreadyExistsError(
      absl::StrCat(text, "; ", AdviseNewModel(cluster, job)));
}

// Otherwise PREFIX.model may be that of a PyTorch model of the same name.
bool OwnsRecordStore(Cluster& cluster, const JobFile& job) {
  if (job.classifier()) return true;
  const auto found = Records(cluster, job.table_prefix + ".model").List();
  return found.ok() && found->contains(kClaimRecord) &&
         !found->contains("manifest");
}

// The loop that removes a model without a manifest; empty if it has no tables.
std::string DropTablesCommand(Cluster& cluster, const JobFile& job) {
  std::set<std::string> names;
  if (const auto tables = cluster.ListTables(); tables.ok()) {
    for (const TableInfo& table : *tables) {
      absl::string_view name = table.spec.name;
      absl::ConsumeSuffix(&name, kWriteMarkSuffix);
      if (absl::ConsumePrefix(&name, job.table_prefix + ".") &&
          IsBuiltIn(name) &&
          (name != "model" || OwnsRecordStore(cluster, job))) {
        names.insert(table.spec.name);
      }
    }
  }
  if (names.empty()) return "";
  return absl::StrCat("for t in ", absl::StrJoin(names, " "),
                      "; do paramo table drop $t --yes; done");
}

bool IsKnownToHaveRows(Cluster& cluster, const std::string& name) {
  const Result<Table> table = cluster.OpenTable(name);
  if (!table.ok()) return false;
  RowBatch batch;
  const Result<bool> has_rows = table->Scan({.batch_rows = 1}).Next(batch);
  return has_rows.ok() && *has_rows;
}

// Returns the existing tables of the built-in model `prefix`.
absl::StatusOr<std::vector<std::string>> ListBuiltInTables(
    Cluster& cluster, const std::string& prefix) {
  const auto tables = cluster.ListTables();
  PARAMO_RETURN_IF_ERROR(FromClient(tables.status()));
  std::vector<std::string> names;
  for (const TableInfo& table : *tables) {
    absl::string_view own = table.spec.name;
    if (absl::ConsumePrefix(&own, prefix + ".") && IsBuiltIn(own)) {
      names.push_back(table.spec.name);
    }
  }
  return names;
}

// Workers create all tables before they write a row. So if a table is absent
// after rows were seen, no living or killed peer was about to create it.
absl::Status CheckNoTableLost(Cluster& cluster, const JobFile& job,
                              const std::vector<TableSpec>& specs) {
  const auto has_rows = [&cluster](const TableSpec& spec) {
    return IsKnownToHaveRows(cluster, spec.name);
  };
  if (std::ranges::none_of(specs, has_rows)) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto stored,
                          ListBuiltInTables(cluster, job.table_prefix));
  std::vector<std::string> lost;
  for (const TableSpec& spec : specs) {
    if (!std::ranges::contains(stored, spec.name)) lost.push_back(spec.name);
  }
  if (lost.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "model ", job.table_prefix, " is trained, but lacks its table(s) ",
      absl::StrJoin(lost, ", "),
      "; after a drop, restore the model from a snapshot or with `paramo model "
      "resume`; ",
      AdviseNewModel(cluster, job)));
}

// The deleted rows would not return, and the gate would miss the damage,
// because a run measures its starting loss under its own limits.
absl::Status CheckLimitsKeepMostRows(Cluster& cluster, const Table& table,
                                     const TableChanges& wanted) {
  const TableSpec& spec = table.info().spec;
  const model::RowLimits limits =
      model::RowLimits{wanted.expire_after_seconds.value_or(0),
                       wanted.max_rows.value_or(0)}
          .TighterThan({spec.expire_after_seconds, spec.max_rows});
  if (limits.is_unlimited()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const model::LimitEffect effect,
                          model::EstimateLimitEffect(cluster, table, limits));
  if (!effect.deletes_most()) return absl::OkStatus();
  std::string command = "paramo table alter " + spec.name;
  if (limits.max_rows > 0)
    absl::StrAppend(&command, " --max-rows ", limits.max_rows);
  if (limits.expire_after_seconds > 0) {
    absl::StrAppend(&command, " --expire-after ", limits.expire_after_seconds,
                    "s");
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "the limits under `tables` would remove about ", effect.deleted,
      " of the ", effect.rows, " rows of table ", spec.name,
      " for good; loosen them, or first run `", command, " --yes`"));
}

absl::Status CheckRowLimits(Cluster& cluster, const JobFile& job) {
  for (size_t t = 0; const auto& stored : job.feature_model.StoredTables()) {
    const TableSpec spec = TableSpecOf(job, stored, t++);
    if (stored.dense) continue;
    const Result<Table> table = cluster.OpenTable(spec.name);
    if (table.status().code() == Code::kNotFound) continue;
    PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
    PARAMO_RETURN_IF_ERROR(
        CheckLimitsKeepMostRows(cluster, *table, job.row_limits));
  }
  return absl::OkStatus();
}

}  // namespace

// A worker that died may have trained before its first report.
bool HasProgress(const JobReport& job) {
  return job.phase <= JobPhase::kRunning &&
         (job.resumes || job.examples > 0 || job.pushes > 0 ||
          job.data_shards_finished > 0 ||
          (job.deaths > 0 && job.spec.examples > 0));
}

absl::Status CheckJobTables(Cluster& cluster, const Workload& work) {
  const JobFile& job = work.job;
  if (work.start_fingerprint == 0) {  // or else the file replaces the rows
    PARAMO_RETURN_IF_ERROR(CheckLoadsFinished(cluster, job.table_prefix));
  }
  // In this order: a peer creates the tables before it makes progress.
  const Result<JobReport> report = Job::Find(cluster, job.job);
  if (report.status().code() != Code::kNotFound) {
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  }
  const bool resumes = report.ok() && (HasProgress(*report) ||
                                       ContinuesStoppedJob(*report, work));
  if (resumes && !HasSettings(*report, job)) {
    return absl::OkStatus();  // the coordinator names the differences
  }
  const std::vector<TableSpec> specs = ModelSpecs(work);
  bool lacks_table = false;
  for (TableSpec spec : specs) {
    const Result<Table> table = cluster.OpenTable(spec.name);
    Status status = table.status();
    if (status.code() == Code::kNotFound) {
      lacks_table = true;
      if (!resumes) continue;
      return absl::FailedPreconditionError(absl::StrCat(
          "job ", job.job, " is unfinished, but its table ", spec.name,
          " is gone, so resuming would skip the data that it has trained on; "
          "restore the table, or start over with ",
          StartOverCommands(cluster, job)));
    }
    if (status.ok()) {  // creating a table that exists only compares
      KeepRowLimits(*table, spec);
      status = spec.shape.empty() ? cluster.CreateTable(spec).status()
                                  : cluster.CreateTensor(spec).status();
    }
    if (status.code() == Code::kAlreadyExists) {
      return ExplainDifference(cluster, job, specs, status.message());
    }
    PARAMO_RETURN_IF_ERROR(FromClient(status));
  }
  if (work.start_fingerprint != 0) return absl::OkStatus();
  if (job.classifier()) PARAMO_RETURN_IF_ERROR(CheckRowLimits(cluster, job));
  if (!lacks_table) return absl::OkStatus();
  return CheckNoTableLost(cluster, job, specs);
}

absl::Status ApplyOptimizerSettings(Cluster& cluster, const JobFile& job) {
  for (size_t t = 0; const auto& stored : job.feature_model.StoredTables()) {
    const TableSpec spec = TableSpecOf(job, stored, t++);
    const Result<Table> table = cluster.OpenTable(spec.name);
    if (table.status().code() == Code::kNotFound) continue;
    PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
    if (table->info().spec.rule.name != spec.rule.name) continue;
    const TableChanges changes = {.rule = spec.rule,
                                  .clipping = spec.clipping,
                                  .schedule = spec.schedule};
    PARAMO_RETURN_IF_ERROR(
        FromClient(cluster.AlterTable(spec.name, changes).status()));
  }
  return absl::OkStatus();
}

absl::Status CheckLoadsFinished(Cluster& cluster, const std::string& prefix) {
  const auto tables = cluster.ListTables();
  PARAMO_RETURN_IF_ERROR(FromClient(tables.status()));
  std::set<std::string> names;
  for (const TableInfo& table : *tables) names.insert(table.spec.name);
  for (const std::string& name : names) {
    absl::string_view own = name;
    if (absl::ConsumePrefix(&own, prefix + ".") && IsBuiltIn(own) &&
        names.contains(WriteMarkName(name))) {
      return UnfinishedWriteError(name);
    }
  }
  return absl::OkStatus();
}

void LogIfModelContinues(Cluster& cluster, const Workload& work) {
  if (work.start_fingerprint != 0 || work.job.release.is_set()) return;
  // With derived blocks, only the biases have no rows before the first step.
  const std::vector<TableSpec> specs = ModelSpecs(work);
  const TableSpec& probe =
      work.job.derives_blocks ? specs.back() : specs.front();
  if (!IsKnownToHaveRows(cluster, probe.name)) return;
  LogInfo(
      "continuing the stored model %s; to start over, stop the workers and run "
      "%s",
      work.job.table_prefix, StartOverCommands(cluster, work.job));
}

absl::Status WarnOfDataLoss(Cluster& cluster, const JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(const auto tables,
                          ListBuiltInTables(cluster, job.table_prefix));
  for (const std::string& warning : cluster.DescribeLosses(tables)) {
    LogWarning("%s", warning);
  }
  return absl::OkStatus();
}

std::string AdviseNewModel(Cluster& cluster, const JobFile& job) {
  // The next day would load a deleted model again.
  if (job.release.is_set()) {
    return absl::StrCat(
        "to train a new model under this name, set `release.generation: ",
        job.release.generation + 1, "`");
  }
  return "to train a new model, set another tables.prefix, or run " +
         StartOverCommands(cluster, job);
}

std::string StartOverCommands(Cluster& cluster, const JobFile& job) {
  const auto manifest = FetchWorkerManifest(cluster, job.table_prefix);
  // `paramo model delete` includes the job that last trained the model.
  const bool includes_job = manifest.has_value() &&
                            manifest->origin == job.table_prefix &&
                            manifest->worker_job == job.job;
  std::vector<std::string> commands;
  if (!includes_job && Job::Find(cluster, job.job).ok()) {
    commands.push_back("paramo job delete " + job.job);
  }
  const std::string removal =
      !manifest.has_value()
          ? DropTablesCommand(cluster, job)
          : absl::StrCat("paramo model delete ", job.table_prefix, " --yes");
  if (!removal.empty()) commands.push_back(removal);
  return absl::StrCat("`", absl::StrJoin(commands, " && "), "`");
}

}  // namespace paramo
