// The `paramo snapshot` commands that act on a cluster.
#include <cstdio>
#include <map>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "client/cli/snapshot/support.h"
#include "common/base/log.h"
#include "paramo/model.h"

namespace paramo::cli {
namespace {

void AddTablesFlag(Config& config, std::vector<std::string>& tables) {
  config.Texts("table", tables, "include only this table; repeatable")
      .Unit("NAME")
      .FlagOnly();
}

void AddModelsFlag(Config& config, std::vector<std::string>& models) {
  config.Texts("model", models, "include only this model; repeatable")
      .Unit("NAME")
      .FlagOnly();
}

absl::Status ReadRenames(const std::vector<std::string>& texts,
                         RestoreOptions& options) {
  for (const std::string& text : texts) {
    const std::vector<std::string> names = absl::StrSplit(text, '=');
    if (names.size() != 2 ||
        !options.rename.emplace(names[0], names[1]).second) {
      return absl::InvalidArgumentError(
          "--rename expects OLD=NEW, once per table");
    }
  }
  return absl::OkStatus();
}

// The operator sees at once whether the stage has spared most of the work.
ProgressCallback WithTotalNotice(const ProgressCallback& progress,
                                 const std::string& stage) {
  return [=, is_first = true](const SnapshotProgress& now) mutable {
    if (now.phase == "verifying" && std::exchange(is_first, false)) {
      std::fprintf(stderr, "%s to load into stage %s\n",
                   BytesCell(now.total).text.c_str(), stage.c_str());
    }
    return progress(now);
  };
}

int ShowCreated(const ClusterFlags& flags, const std::string& name,
                const Result<CreatedSnapshot>& created) {
  if (!created.ok()) return Fail(created.status());
  PrintWarnings(created->warnings);
  return ShowDone(
      flags,
      absl::StrFormat("created %s: %s rows, %s written in %.2f s", name,
                      Thousands(created->rows),
                      HumanBytes(created->bytes_written), created->seconds),
      {{"name", name},
       {"rows", created->rows},
       {"bytes_written", created->bytes_written},
       {"seconds", created->seconds},
       {"pause_seconds", created->pause_seconds},
       {"attempts", created->attempts},
       {"warnings", ListCell(created->warnings)}});
}

int ShowPlan(const ClusterFlags& flags, const Result<RestorePlan>& plan) {
  if (!plan.ok()) return Fail(plan.status());
  Records steps({"kind", "name", "action"});
  for (const auto& [kind, name, action] : plan->steps) {
    steps.Add({kind, name, action});
  }
  PrintWarnings(plan->warnings);
  ShowDone(flags, steps.Table() + "dry run: nothing was changed",
           {{"steps", RecordsCell(steps)},
            {"warnings", ListCell(plan->warnings)},
            {"refusal", plan->refusal.message()}});
  return plan->refusal.ok() ? kExitOk : Fail(plan->refusal);
}

int ShowSchedules(const ClusterFlags& flags, Cluster& cluster) {
  const auto all = ListSnapshotSchedules(cluster);
  if (!all.ok()) return Fail(all.status());
  Records records({"name", "url", "tables", "adaptive", "interval_seconds",
                   "keep", "next", "last_snapshot", "last_error",
                   "last_warnings", "last_rewrite"});
  for (const SnapshotScheduleStatus& status : *all) {
    const SnapshotSchedule& schedule = status.schedule;
    records.Add({schedule.name, schedule.url, ListCell(schedule.tables),
                 schedule.interval_seconds == 0, status.interval_seconds,
                 schedule.keep, TimeCell(status.next_unix_ms),
                 status.last_snapshot, status.last_error,
                 ListCell(status.last_warnings), status.last_rewrite});
  }
  return ShowRecords(flags, records);
}

using FlagValues = std::map<std::string, std::string>;

// Empty if the schedule does not exist or the caller may not list it.
FlagValues FetchScheduleFlags(Cluster& cluster, const std::string& name) {
  const auto time = [](double seconds, const char* unset) -> std::string {
    return seconds == 0 ? unset : absl::FormatDuration(absl::Seconds(seconds));
  };
  const auto all = ListSnapshotSchedules(cluster);
  if (!all.ok()) return {};
  for (const SnapshotScheduleStatus& status : *all) {
    const SnapshotSchedule& one = status.schedule;
    if (one.name != name) continue;
    return {{"--to", one.url},
            {"--table",
             one.tables.empty() ? "all" : absl::StrJoin(one.tables, ",")},
            {"--every", time(one.interval_seconds, "adaptive")},
            {"--mtbf", time(one.mtbf_seconds, "24h")},
            {"--keep", one.keep == 0 ? "all" : absl::StrCat(one.keep)},
            {"--rewrite-after", time(one.rewrite_after_seconds, "168h")}};
  }
  return {};
}

// Omitted flags return to their defaults, so this shows what was replaced.
int SetSchedule(const ClusterFlags& flags, Cluster& cluster,
                const SnapshotSchedule& schedule) {
  const FlagValues before = FetchScheduleFlags(cluster, schedule.name);
  const Status status = SetSnapshotSchedule(cluster, schedule);
  if (!status.ok()) return Fail(status);
  std::string text = "scheduled " + schedule.name +
                     "; `paramo snapshot schedules` shows its last result";
  std::vector<std::string> changed;
  for (const auto& [flag, value] : FetchScheduleFlags(cluster, schedule.name)) {
    const auto old = before.find(flag);
    if (old == before.end() || old->second == value) continue;
    changed.push_back(absl::StrCat(flag, " from ", old->second, " to ", value));
    absl::StrAppend(&text, "\nchanged ", Printable(changed.back(), 1000));
  }
  return ShowDone(
      flags, text,
      {{"schedule", schedule.name}, {"changed", ListCell(changed)}});
}

}  // namespace

int RunSnapshotCreate(const Args& args) {
  ClusterFlags flags;
  std::string name;
  std::string url;
  std::vector<std::string> models;
  CreateSnapshotOptions options;
  Config config("paramo snapshot create",
                "saves tables and jobs while training continues");
  config.Positional("name", name, "the snapshot's name: [a-z0-9][a-z0-9._-]*");
  AddStoreFlag(config, "to", url);
  AddTablesFlag(config, options.tables);
  AddModelsFlag(config, models);
  config.Switch("full", options.full, "share no files with earlier snapshots")
      .FlagOnly();
  flags.AddTo(config);
  config.Example("paramo snapshot create monday --to /mnt/paramo");
  config.Example("paramo snapshot create v2 --to s3://models/ads --table ads");
  if (auto status = config.ParseMain(args)) return *status;
  return WithProgress([&](const ProgressCallback& progress) {
    options.progress = progress;
    return WithCluster(flags, [&](Cluster& cluster) {
      const auto found = FindModelTables(cluster, models);
      if (!found.ok()) return Fail(found.status());
      options.tables.insert(options.tables.end(), found->begin(), found->end());
      return ShowCreated(flags, name,
                         CreateSnapshot(cluster, name, url, options));
    });
  });
}

int RunSnapshotRestore(const Args& args) {
  ClusterFlags flags;
  std::string name;
  std::string url;
  std::vector<std::string> models;
  std::vector<std::string> renames;
  bool no_jobs = false;
  bool no_publish = false;
  bool dry_run = false;
  std::string newer_jobs = "refuse";
  RestoreOptions options;
  Config config("paramo snapshot restore", "loads a snapshot into a cluster");
  config.Positional("name", name, "the snapshot");
  AddStoreFlag(config, "from", url);
  AddTablesFlag(config, options.tables);
  AddModelsFlag(config, models);
  config.Texts("rename", renames, "restore a table under another name")
      .Unit("OLD=NEW")
      .FlagOnly();
  config.Text("prefix", options.prefix, "prepend this to the table names")
      .FlagOnly();
  config
      .Switch("overwrite", options.overwrite,
              "replace existing tables and jobs")
      .FlagOnly();
  config.Switch("no-jobs", no_jobs, "restore only the tables").FlagOnly();
  config
      .Choice("newer-jobs", newer_jobs, {"refuse", "remove", "keep"},
              "what to do with unfinished jobs that the snapshot lacks")
      .FlagOnly();
  AddLoadFlags(config, options.load);
  config.Switch("no-publish", no_publish, "leave the rows in the --stage")
      .FlagOnly();
  config.Switch("dry-run", dry_run, "list the changes without making them")
      .FlagOnly();
  flags.AddTo(config);
  config.Check([&] { return ReadRenames(renames, options); });
  config.Example("paramo snapshot restore monday --from /mnt/paramo");
  config.Example("paramo snapshot restore v2 --from s3://models --prefix old.");
  if (auto status = config.ParseMain(args)) return *status;
  options.jobs = !no_jobs;
  options.publish = !no_publish;
  if (newer_jobs == "remove") options.newer_jobs = NewerJobs::kRemove;
  if (newer_jobs == "keep") options.newer_jobs = NewerJobs::kKeep;
  const auto add_models = [&](Cluster& cluster) {
    return SelectModels(cluster, name, url, models, options);
  };
  if (dry_run) {
    return WithCluster(flags, [&](Cluster& cluster) {
      if (const Status found = add_models(cluster); !found.ok()) {
        return Fail(found);
      }
      return ShowPlan(flags, PlanRestore(cluster, name, url, options));
    });
  }
  const char* verb = options.load.part > 0 ? "loaded a part of"
                     : no_publish          ? "staged"
                                           : "restored";
  return WithProgress([&](const ProgressCallback& progress) {
    const std::string& stage = options.load.stage;
    options.progress =
        stage.empty() ? progress : WithTotalNotice(progress, stage);
    return WithCluster(flags, [&](Cluster& cluster) {
      if (const Status found = add_models(cluster); !found.ok()) {
        return Fail(found);
      }
      return ShowSnapshot(flags, verb,
                          RestoreSnapshot(cluster, name, url, options));
    });
  });
}

int RunSnapshotSchedule(const Args& args) {
  ClusterFlags flags;
  SnapshotSchedule schedule;
  absl::Duration every;
  absl::Duration mtbf;
  absl::Duration rewrite_after;
  Config config("paramo snapshot schedule", "takes snapshots periodically");
  config.Positional("name", schedule.name, "the prefix of its snapshots");
  AddStoreFlag(config, "to", schedule.url);
  AddTablesFlag(config, schedule.tables);
  config
      .Duration("every", every, {absl::Seconds(1)},
                "the time between snapshots")
      .Default("adaptive")
      .FlagOnly();
  config
      .Duration("mtbf", mtbf, {absl::Seconds(1)},
                "adaptive: the initial mean time between failures")
      .Default("24h")
      .FlagOnly();
  config.Int("keep", schedule.keep, {1}, "the number of snapshots to retain")
      .Default("all")
      .FlagOnly();
  config
      .Duration("rewrite-after", rewrite_after, {absl::Seconds(1)},
                "write a table in full when its last full copy is this old")
      .Default("168h")
      .FlagOnly();
  flags.AddTo(config);
  config.Example(
      "paramo snapshot schedule hourly --to /mnt/paramo --every 1h --keep 24");
  if (auto status = config.ParseMain(args)) return *status;
  schedule.interval_seconds = absl::ToDoubleSeconds(every);
  schedule.mtbf_seconds = absl::ToDoubleSeconds(mtbf);
  schedule.rewrite_after_seconds = absl::ToDoubleSeconds(rewrite_after);
  return WithCluster(flags, [&](Cluster& cluster) {
    return SetSchedule(flags, cluster, schedule);
  });
}

int RunSnapshotSchedules(const Args& args) {
  ClusterFlags flags;
  Config config("paramo snapshot schedules",
                "lists schedules and their last results");
  flags.AddTo(config);
  config.Example("paramo snapshot schedules --output json");
  if (auto status = config.ParseMain(args)) return *status;
  return WithCluster(
      flags, [&](Cluster& cluster) { return ShowSchedules(flags, cluster); });
}

int RunSnapshotUnschedule(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo snapshot unschedule",
                "removes a schedule and keeps its snapshots");
  config.Positional("name", name, "the schedule");
  flags.AddTo(config);
  config.Example("paramo snapshot unschedule hourly");
  if (auto status = config.ParseMain(args)) return *status;
  return WithCluster(flags, [&](Cluster& cluster) {
    const Status status = DeleteSnapshotSchedule(cluster, name);
    if (!status.ok()) return Fail(status);
    return ShowDone(flags, "removed schedule " + name, {{"schedule", name}});
  });
}

}  // namespace paramo::cli
