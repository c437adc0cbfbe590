#include "client/snapshot/restore_plan.h"

#include <algorithm>
#include <map>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "client/snapshot/lost_limits.h"
#include "client/snapshot/results.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/status.h"
#include "common/routing/record_table.h"
#include "common/routing/write_mark.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::client {
namespace {

using NameList = std::vector<std::string>;

std::string ShapeText(const TableSpec& spec) {
  if (spec.shape.empty()) return absl::StrCat("dim ", spec.dim);
  return absl::StrCat("shape [", absl::StrJoin(spec.shape, ", "), "]");
}

bool IsUnfinished(const v1::JobReport& job) {
  return job.state().phase() == v1::JOB_PHASE_WAITING ||
         job.state().phase() == v1::JOB_PHASE_RUNNING;
}

bool Ignores(const RestoreOptions& options, const std::string& job) {
  return !options.only_jobs.empty() &&
         !std::ranges::contains(options.only_jobs, job);
}

JobScope ScopeOf(const RestoreSelection& selection,
                 const std::vector<TableInfo>& tables) {
  std::map<TableId, std::string> all;
  for (const TableInfo& table : tables) all[table.id] = table.spec.name;
  std::set<std::string> restored;
  for (const auto& names : selection.original) restored.insert(names.first);
  return {std::move(all), std::move(restored)};
}

class Planner {
 public:
  Planner(const RestoreSelection& selection, const RestoreOptions& options,
          JobScope scope, const WritesByJob& writes)
      : selection_(selection),
        options_(options),
        scope_(std::move(scope)),
        writes_(writes) {}

  RestorePlan Run(const std::vector<TableInfo>& tables,
                  const v1::ListJobsReply& jobs) {
    std::map<std::string, const TableSpec*> live;
    for (const TableInfo& table : tables) live[table.spec.name] = &table.spec;
    for (const auto& [name, original] : selection_.original) {
      const auto found = live.find(name);
      PlanTable(name, original, found == live.end() ? nullptr : found->second);
    }
    for (const auto& [name, spec] : live) PlanOtherTable(name);
    PlanJobs(jobs);
    plan_.refusal = SnapshotStatus("restore", refusal_);
    return plan_;
  }

 private:
  void PlanTable(const std::string& name, const std::string& original,
                 const TableSpec* live) {
    plan_.steps.push_back({"table", name, live ? "replace" : "create"});
    replaces_ |= live != nullptr;
    rolls_back_ |= live != nullptr || name == original;
    if (live == nullptr) return;
    if (!options_.overwrite) {
      refusal_.Update(absl::AlreadyExistsError(ExplainTaken(name, original)));
    }
    for (const SnapshotInfo::TableEntry& saved : selection_.stored.tables) {
      if (saved.spec.name == original) {
        WarnOfLostLimits(*live, saved.spec, plan_.warnings);
      }
      // Another shape suggests the wrong snapshot or cluster.
      if (saved.spec.name == original &&
          ShapeText(saved.spec) != ShapeText(*live)) {
        refusal_.Update(absl::FailedPreconditionError(absl::StrCat(
            "table ", name, " has ", ShapeText(*live), " in the cluster but ",
            ShapeText(saved.spec),
            " in the snapshot; drop it or restore under another name")));
      }
    }
  }

  // The hint must neither widen the restore to tables that it does not name,
  // nor replace a part of a model.
  std::string ExplainTaken(const std::string& name,
                           const std::string& original) const {
    std::string model;
    for (const SnapshotInfo::TableEntry& saved : selection_.stored.tables) {
      absl::string_view owner = saved.spec.name;
      if (name == original && IsRecordStore(saved.spec.dim, saved.spec.seed) &&
          absl::ConsumeSuffix(&owner, ".model") &&
          owner.size() > model.size() &&
          (name.starts_with(absl::StrCat(owner, ".")) ||
           name.starts_with(absl::StrCat(owner, "-job.")))) {
        model = std::string(owner);
      }
    }
    if (!model.empty()) {
      return absl::StrCat(
          "table ", name, " of model ", model,
          " already exists; to replace the whole model, and lose its training "
          "since the snapshot, use `--model ",
          model, " --overwrite`");
    }
    return absl::StrCat("table ", name,
                        " already exists; restore under another name, or "
                        "replace only this table with `--table ",
                        original, " --overwrite --no-jobs`");
  }

  void PlanOtherTable(const std::string& name) {
    if (!replaces_ || selection_.original.contains(name)) return;
    plan_.steps.push_back({"table", name, "stale"});
    stale_tables_.push_back(name);
  }

  void PlanJobs(const v1::ListJobsReply& jobs) {
    std::map<std::string, const v1::JobReport*> live;
    for (const v1::JobReport& job : jobs.jobs()) {
      if (job.is_listing()) continue;
      if (!Ignores(options_, job.spec().name())) live[job.spec().name()] = &job;
    }
    if (selection_.with_jobs) {
      for (const auto& [name, clock] : selection_.stored.jobs) {
        const auto node = live.extract(name);
        const v1::JobReport* job = node ? node.mapped() : nullptr;
        if (!IsForeign(name, job)) PlanSavedJob(name, job);
      }
    }
    for (const auto& [name, job] : live) {
      if (IsUnfinished(*job) && !IsForeign(name, job)) PlanOtherJob(*job);
    }
    if (!refused_jobs_.empty()) {
      refusal_.Update(absl::FailedPreconditionError(absl::StrCat(
          "the snapshot does not contain the unfinished job ",
          absl::StrJoin(refused_jobs_, ", job "),
          ", whose data position would skip examples that the restored tables "
          "have not seen; add `--newer-jobs remove` to start over, or "
          "`--newer-jobs keep` if the restored tables are not affected")));
    }
  }

  JobWrites WritesOf(const v1::JobReport* live) const {
    return live != nullptr && writes_.contains(live->state().id())
               ? writes_.at(live->state().id())
               : JobWrites();
  }

  bool IsForeign(const std::string& name, const v1::JobReport* live) const {
    return options_.only_jobs.empty() && scope_.IsForeign(name, WritesOf(live));
  }

  void PlanSavedJob(const std::string& name, const v1::JobReport* live) {
    plan_.steps.push_back({"job", name, live ? "replace" : "create"});
    if (live != nullptr && IsUnfinished(*live) && !options_.overwrite) {
      refusal_.Update(absl::AlreadyExistsError(absl::StrCat(
          "job ", name,
          " already exists; restore with --no-jobs, or remove it with `paramo "
          "job delete ",
          name, "`")));
    }
    const JobWrites writes = WritesOf(live);
    NameList stale = stale_tables_;
    if (const auto own = scope_.NamesOf(writes);
        !own.empty() && !writes.incomplete) {
      std::erase_if(stale, [&](const auto& x) { return !own.contains(x); });
    }
    if (stale.empty() || !options_.only_jobs.empty()) return;
    plan_.warnings.push_back(absl::StrCat(
        "job ", name, " returns to its saved position, but table ",
        stale.front(),
        stale.size() > 1 ? absl::StrCat(" and ", stale.size() - 1, " more are")
                         : " is",
        " not restored"));
  }

  // An unfinished job that the restore does not load.
  void PlanOtherJob(const v1::JobReport& job) {
    const std::string& name = job.spec().name();
    if (!selection_.stored.jobs.contains(name) &&
        options_.newer_jobs == NewerJobs::kRemove) {
      plan_.steps.push_back({"job", name, "remove"});
      return;
    }
    if (!rolls_back_) return;
    plan_.steps.push_back({"job", name, "stale"});
    if (job.spec().examples() == 0) return;  // it has no data position
    if (replaces_ && selection_.with_jobs &&
        options_.newer_jobs == NewerJobs::kRefuse) {
      refused_jobs_.push_back(name);
    } else {
      plan_.warnings.push_back(absl::StrCat(
          "job ", name,
          " keeps its data position; if it trains the restored tables, it "
          "skips examples that they have not seen"));
    }
  }

  const RestoreSelection& selection_;
  const RestoreOptions& options_;
  const JobScope scope_;
  const WritesByJob& writes_;
  RestorePlan plan_;
  absl::Status refusal_;     // the first one
  bool replaces_ = false;    // an existing table
  bool rolls_back_ = false;  // a table that the cluster's jobs may have trained
  NameList stale_tables_;
  NameList refused_jobs_;
};

// Returns the new name of each table that is restored. An incomplete table
// brings its mark along, or the table would be taken for a complete one.
std::map<std::string, std::string> ChooseNewNames(
    const RestoreOptions& options, const v1::Manifest& manifest) {
  std::map<std::string, std::string> chosen;
  std::map<std::string, std::string> marks;
  for (const v1::ManifestTable& table : manifest.tables()) {
    const std::string& name = table.spec().name();
    if (const auto renamed = options.rename.find(name);
        renamed != options.rename.end()) {
      chosen[name] = renamed->second;
    } else if (options.tables.empty() ||
               std::ranges::contains(options.tables, name)) {
      chosen[name] = options.prefix + name;
    } else {
      continue;
    }
    if (IsStagingTableName(chosen[name])) continue;
    marks[WriteMarkName(name)] = WriteMarkName(chosen[name]);
  }
  marks.merge(chosen);
  return marks;
}

}  // namespace

absl::StatusOr<RestoreSelection> SelectForRestore(const RestoreOptions& options,
                                                  v1::Manifest& manifest) {
  for (const std::string& name : options.tables) {
    PARAMO_RETURN_IF_ERROR(FindTable(manifest, name).status());
  }
  for (const auto& names : options.rename) {
    PARAMO_RETURN_IF_ERROR(FindTable(manifest, names.first).status());
  }
  RestoreSelection selection;
  selection.with_jobs = options.jobs;
  const auto chosen = ChooseNewNames(options, manifest);
  google::protobuf::RepeatedPtrField<v1::ManifestTable> stored;
  stored.Swap(manifest.mutable_tables());
  NameList new_names;
  for (v1::ManifestTable& table : stored) {
    const std::string name = table.spec().name();
    const auto found = chosen.find(name);
    if (found == chosen.end()) {
      selection.with_jobs &= !options.only_jobs.empty();
      continue;
    }
    const std::string& new_name = found->second;
    selection.with_jobs &= new_name == name;
    selection.original[new_name] = name;
    new_names.push_back(new_name);
    *manifest.add_tables() = std::move(table);
  }
  auto& jobs = *manifest.mutable_jobs();
  const auto ignored = [&](const auto& job) {
    return Ignores(options, job.name());
  };
  jobs.erase(std::remove_if(jobs.begin(), jobs.end(), ignored), jobs.end());
  PARAMO_ASSIGN_OR_RETURN(selection.stored, Summarize(manifest));
  for (int i = 0; i < manifest.tables_size(); ++i) {
    manifest.mutable_tables(i)->mutable_spec()->set_name(new_names[i]);
  }
  if (!selection.with_jobs) manifest.clear_jobs();
  return selection;
}

RestorePlan ComputeRestorePlan(const RestoreSelection& selection,
                               const RestoreOptions& options,
                               const std::vector<TableInfo>& tables,
                               const v1::ListJobsReply& jobs,
                               const WritesByJob& writes) {
  return Planner(selection, options, ScopeOf(selection, tables), writes)
      .Run(tables, jobs);
}

bool LoadsJob(const RestorePlan& plan, const std::string& name) {
  return std::ranges::any_of(plan.steps, [&](const RestorePlan::Step& step) {
    return step.kind == "job" && step.name == name &&
           (step.action == "create" || step.action == "replace");
  });
}

}  // namespace paramo::client
