#include "client/cli/commands/model_versions.h"

#include <algorithm>
#include <map>
#include <optional>
#include <span>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/snapshot/support.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/tls/flags.h"
#include "paramo/versions.h"

namespace paramo::cli {
namespace {

using VersionFields = std::vector<std::pair<std::string, Cell>>;
using VersionsCommand = std::function<int(const ModelVersions&)>;

// Names a model's versions.
struct VersionFlags {
  explicit VersionFlags(Config& config) {
    config.Positional("name", model, "the model");
    config.Text("store", store, "a directory or s3://BUCKET/PREFIX")
        .Unit("URL")
        .Default("the store that the model remembers")
        .FlagOnly();
  }

  // For a command that needs the cluster only to find the store.
  void AddOptionalCluster(Config& config) {
    config.Addresses("address", cluster.address,
                     "the cluster's address; not needed with --store");
    tls::DeclareDirectory(config, cluster.tls);
    config.Duration("timeout", cluster.timeout,
                    {absl::Milliseconds(1), absl::Minutes(10)},
                    "how long to wait for the cluster");
    AddOutput(config, cluster.output);
    config.Check([this] {
      if (!store.empty() || !cluster.address.empty()) return absl::OkStatus();
      return absl::InvalidArgumentError(
          "give --store URL, or name the model's cluster with --address or "
          "PARAMO_ADDRESS");
    });
  }

  int WithVersions(const VersionsCommand& command) const {
    if (!store.empty()) return command(ModelVersions(model, store));
    bool connected = false;
    const int status = WithCluster(cluster, [&](Cluster& connection) {
      connected = true;
      const auto found = FindModelVersions(connection, model);
      return found.ok() ? command(*found) : Fail(found.status());
    });
    if (connected) return status;
    return Fail(absl::UnavailableError(
        "--store URL finds the versions without asking the cluster"));
  }

  std::string model;
  std::string store;
  ClusterFlags cluster;
};

void AddVersionArgument(Config& config, std::string& version) {
  config.Positional("number", version, "a version, an alias or `latest`");
}

void AddAliasFlags(Config& config, AliasOptions& options) {
  config.Text("alias", options.alias, "the alias to move").FlagOnly();
  config.Text("notes", options.notes, "the reason for the change").FlagOnly();
}

Setting& AddKeepFlag(Config& config, bool is_lasting, uint32_t& keep) {
  return config
      .Int("keep", keep, {0, UINT32_MAX},
           is_lasting ? "from now on, keep this many versions plus those with "
                        "an alias; 0 keeps all"
                      : "keep this many versions plus those with an alias")
      .Default("")
      .FlagOnly();
}

absl::Status ParseVersionMetrics(const std::vector<std::string>& texts,
                                 std::map<std::string, double>& metrics) {
  metrics.clear();
  for (const std::string& text : texts) {
    const std::string context = "--metric " + Printable(text);
    const size_t sign = text.rfind('=');
    if (sign == std::string::npos) {
      return absl::InvalidArgumentError(context + ": expected NAME=NUMBER");
    }
    const auto value = ParseNumber(text.substr(sign + 1), {});
    PARAMO_RETURN_IF_ERROR(Annotate(value.status(), context));
    if (!metrics.emplace(text.substr(0, sign), *value).second) {
      return absl::InvalidArgumentError(context + ": the name is given twice");
    }
  }
  return absl::OkStatus();
}

Cell OptionalCell(uint64_t value, bool is_present) {
  Cell cell(value);
  if (is_present) return cell;
  cell.text = "-";
  cell.json = JsonValue();
  return cell;
}

// The text has the last days, and the count if there are more.
Cell DaysCell(const VersionInfo& version) {
  constexpr size_t kDaysShownMax = 3;
  Cell cell = ListCell(version.days);
  const size_t shown = std::min(version.days.size(), kDaysShownMax);
  cell.text = absl::StrJoin(std::span(version.days).last(shown), ",");
  if (version.day_count > shown) {
    cell.text = absl::StrCat("(", version.day_count - shown, " earlier)",
                             shown > 0 ? "," : "", cell.text);
  }
  if (cell.text.empty()) cell.text = "-";
  return cell;
}

VersionFields FieldsOf(const VersionInfo& version) {
  Cell metrics(absl::StrJoin(version.metrics, " ", absl::PairFormatter("=")));
  metrics.json = JsonObject({version.metrics.begin(), version.metrics.end()});
  Cell run(version.run.empty() ? "-" : version.run);
  if (version.run.empty()) run.json = JsonValue();
  run.is_prose = true;
  return {{"number", version.number},
          {"aliases", ListCell(version.aliases)},
          {"step",
           OptionalCell(version.step.value_or(0), version.step.has_value())},
          {"run", run},
          {"days", DaysCell(version)},
          {"created", TimeCell(version.created_unix_ms)},
          {"rows", version.rows},
          {"bytes", BytesCell(version.bytes)},
          {"new_bytes", BytesCell(version.new_bytes)},
          {"metrics", metrics},
          {"notes", ProseCell(version.notes)},
          {"day_count", version.day_count},
          {"snapshot", version.snapshot},
          {"snapshot_url", version.snapshot_url}};
}

VersionFields FieldsOf(const AliasChange& change) {
  return {{"time", TimeCell(change.unix_ms)},
          {"alias", change.alias},
          {"action", change.action},
          {"previous", OptionalCell(change.previous, change.previous > 0)},
          {"version", OptionalCell(change.version, change.version > 0)},
          {"notes", ProseCell(change.notes)}};
}

// A table ends with the column "notes"; JSON has all fields.
template <typename T>
int ShowVersionRows(const ClusterFlags& flags,
                    const Result<std::vector<T>>& items) {
  if (!items.ok()) return Fail(items.status());
  std::vector<std::string> columns;
  for (const auto& field : FieldsOf(T())) {
    columns.push_back(field.first);
    if (field.first == "notes" && !flags.json()) break;
  }
  Records records(columns);
  for (const T& item : *items) {
    std::vector<Cell> row;
    for (const auto& field : FieldsOf(item)) {
      if (row.size() < columns.size()) row.push_back(field.second);
    }
    records.Add(std::move(row));
  }
  return ShowRecords(flags, records);
}

int ShowVersion(const VersionFlags& flags, const std::string& verb,
                const Result<VersionInfo>& version) {
  if (!version.ok()) return Fail(version.status());
  PrintWarnings(version->warnings);
  return ShowDone(
      flags.cluster,
      absl::StrCat(
          verb, " version ", version->number, " of ", Printable(flags.model),
          version->step ? absl::StrCat(", at step ", *version->step) : "",
          version->run.empty() ? "" : ", from run " + Printable(version->run)),
      FieldsOf(*version));
}

int ShowAliasChange(const VersionFlags& flags,
                    const Result<AliasChange>& change) {
  if (!change.ok()) return Fail(change.status());
  std::string text = change->alias + " of " + Printable(flags.model);
  text += change->version == 0 ? " is removed"
                               : absl::StrCat(" is version ", change->version);
  if (change->previous == change->version) {
    text += " already";
  } else if (change->previous > 0) {
    absl::StrAppend(&text, "; it was version ", change->previous);
  }
  PrintWarnings(change->warnings);
  if (!change->notice.empty()) PrintWarnings({change->notice});
  VersionFields fields = FieldsOf(*change);
  fields.emplace_back("notice", ProseCell(change->notice));
  fields.emplace_back("warnings", ListCell(change->warnings));
  return ShowDone(flags.cluster, text, fields);
}

int ShowVersionDays(const ClusterFlags& flags,
                    const Result<std::vector<std::string>>& days) {
  if (!days.ok()) return Fail(days.status());
  Records records({"day"});
  for (const std::string& day : *days) records.Add({Cell(day)});
  return ShowRecords(flags, records);
}

// `model prune`, or `model retain` if the number is to last.
int DeleteOldVersions(Config& config, const Args& args, bool is_lasting) {
  VersionFlags flags(config);
  uint32_t keep = 0;
  const Setting& keep_flag = AddKeepFlag(config, is_lasting, keep);
  flags.AddOptionalCluster(config);
  config.Check([&] {
    return keep_flag.given ? absl::OkStatus()
                           : absl::InvalidArgumentError("--keep is required");
  });
  if (auto status = config.ParseMain(args)) return *status;
  return flags.WithVersions([&](const ModelVersions& versions) {
    const auto deleted =
        is_lasting ? versions.Retain(keep) : versions.Prune(keep);
    if (!deleted.ok()) return Fail(deleted.status());
    Cell numbers(absl::StrJoin(*deleted, ", "));
    numbers.json = JsonValue::Array(*deleted);
    return ShowDone(
        flags.cluster,
        absl::StrCat(
            "deleted versions: ", deleted->empty() ? "none" : numbers.text,
            is_lasting ? ""
                       : "; the retention of later versions is "
                         "unchanged (see `paramo model retain`)"),
        {{"deleted", numbers}});
  });
}

// Resumes the model itself unless `branch` names a new one.
int LoadModelVersion(const VersionFlags& flags, const std::string& version,
                     const std::optional<std::string>& branch,
                     const LoadOptions& load) {
  return WithProgress([&](const ProgressCallback& progress) {
    return WithCluster(flags.cluster, [&](Cluster& cluster) {
      const Result<ModelVersions> source =
          flags.store.empty() ? FindModelVersions(cluster, flags.model)
                              : ModelVersions(flags.model, flags.store);
      if (!source.ok()) return Fail(source.status());
      const std::string verb = load.part > 0 ? "loaded a part of"
                               : branch      ? "created " + *branch + " from"
                                             : "training will resume from";
      return ShowVersion(
          flags, verb,
          branch
              ? BranchModel(cluster, *source, version, *branch, progress, load)
              : ResumeModel(cluster, *source, version, progress, load));
    });
  });
}

}  // namespace

int RunModelPublish(const Args& args) {
  Config config("paramo model publish",
                "publishes a new version while training continues");
  VersionFlags flags(config);
  PublishOptions options;
  std::vector<std::string> metrics;
  uint32_t keep = 0;
  config.Texts("metric", metrics, "a metric of the version; repeatable")
      .Unit("NAME=NUMBER")
      .FlagOnly();
  config.Text("notes", options.notes, "a description of the version")
      .FlagOnly();
  const Setting& keep_flag = AddKeepFlag(config, /*is_lasting=*/true, keep);
  config.Switch("full", options.full, "share no files with earlier versions")
      .FlagOnly();
  config
      .Switch("make-default", options.make_default,
              "make --store the model's default store")
      .FlagOnly();
  config
      .Texts("allow-non-finite", options.allow_non_finite,
             "a tensor that may hold NaN or infinity; repeatable")
      .Unit("NAME")
      .FlagOnly();
  config
      .Switch("force", options.force,
              "publish despite a failed run, a data loss or a lost model")
      .FlagOnly();
  config
      .Switch("continuous", options.continuous,
              "let the gate pass a run that has not finished")
      .FlagOnly();
  flags.cluster.AddTo(config);
  config.Check([&] { return ParseVersionMetrics(metrics, options.metrics); });
  config.Example("paramo model publish shop --store models --metric auc=0.81");
  if (auto status = config.ParseMain(args)) return *status;
  options.store = flags.store;
  if (keep_flag.given) options.keep = keep;
  return WithProgress([&](const ProgressCallback& progress) {
    options.progress = progress;
    return WithCluster(flags.cluster, [&](Cluster& cluster) {
      return ShowVersion(flags, "published",
                         PublishModel(cluster, flags.model, options));
    });
  });
}

int RunModelVersions(const Args& args) {
  Config config("paramo model versions", "lists a model's versions");
  VersionFlags flags(config);
  bool history = false;
  config.Switch("history", history, "list the changes of its aliases instead")
      .FlagOnly();
  std::string days_of;
  config.Text("days", days_of, "list all days of this version or alias instead")
      .Unit("VERSION")
      .FlagOnly();
  flags.AddOptionalCluster(config);
  config.Example("paramo model versions shop --store models");
  if (auto status = config.ParseMain(args)) return *status;
  return flags.WithVersions([&](const ModelVersions& versions) {
    if (!days_of.empty()) {
      return ShowVersionDays(flags.cluster, versions.ListDays(days_of));
    }
    return history ? ShowVersionRows(flags.cluster, versions.History())
                   : ShowVersionRows(flags.cluster, versions.List());
  });
}

int RunModelPromote(const Args& args) {
  Config config("paramo model promote", "points an alias to a version");
  VersionFlags flags(config);
  std::string version;
  AliasOptions options;
  AddVersionArgument(config, version);
  AddAliasFlags(config, options);
  config.Switch("force", options.force, "promote even if the gate refuses")
      .FlagOnly();
  config
      .Switch("change-days", options.change_days,
              "even if that drops days, or brings rolled-back ones back")
      .FlagOnly();
  flags.AddOptionalCluster(config);
  config.Example("paramo model promote shop 7 --alias staging");
  if (auto status = config.ParseMain(args)) return *status;
  return flags.WithVersions([&](const ModelVersions& versions) {
    return ShowAliasChange(flags, versions.Promote(version, options));
  });
}

int RunModelRollback(const Args& args) {
  Config config("paramo model rollback",
                "returns an alias to its previous version");
  VersionFlags flags(config);
  AliasOptions options;
  AddAliasFlags(config, options);
  config
      .Int("to", options.to, {1, INT64_MAX},
           "undo all promotions since that of this version")
      .Default("")
      .FlagOnly();
  flags.AddOptionalCluster(config);
  config.Example("paramo model rollback shop --store models");
  if (auto status = config.ParseMain(args)) return *status;
  return flags.WithVersions([&](const ModelVersions& versions) {
    return ShowAliasChange(flags, versions.Rollback(options));
  });
}

int RunModelUnalias(const Args& args) {
  Config config("paramo model unalias", "removes an alias");
  VersionFlags flags(config);
  AliasOptions options = {.alias = ""};
  config.Positional("alias", options.alias, "the alias");
  flags.AddOptionalCluster(config);
  config.Example("paramo model unalias shop staging");
  if (auto status = config.ParseMain(args)) return *status;
  return flags.WithVersions([&](const ModelVersions& versions) {
    return ShowAliasChange(flags, versions.Unalias(options));
  });
}

int RunModelPrune(const Args& args) {
  Config config("paramo model prune", "deletes a model's old versions once");
  config.Example("paramo model prune shop --keep 10");
  return DeleteOldVersions(config, args, /*is_lasting=*/false);
}

int RunModelRetain(const Args& args) {
  Config config("paramo model retain",
                "deletes a model's old versions, now and after each publish");
  config.Example("paramo model retain shop --keep 30");
  return DeleteOldVersions(config, args, /*is_lasting=*/true);
}

int RunModelCopyVersion(const Args& args) {
  Config config("paramo model copy-version",
                "copies a version to another store, without aliases");
  VersionFlags flags(config);
  std::string version;
  std::string to;
  AddVersionArgument(config, version);
  AddStoreFlag(config, "to", to);
  flags.AddOptionalCluster(config);
  config.Example("paramo model copy-version shop 7 --to s3://production/ml");
  if (auto status = config.ParseMain(args)) return *status;
  return WithProgress([&](const ProgressCallback& progress) {
    return flags.WithVersions([&](const ModelVersions& versions) {
      return ShowVersion(flags, "the copy in " + Printable(to) + " is",
                         versions.Copy(version, to, progress));
    });
  });
}

int RunModelBranch(const Args& args) {
  Config config("paramo model branch", "creates a new model from a version");
  VersionFlags flags(config);
  std::string version;
  std::string target;
  LoadOptions load;
  AddVersionArgument(config, version);
  config.Positional("target", target, "the name of the new model");
  AddLoadFlags(config, load);
  flags.cluster.AddTo(config);
  config.Example("paramo model branch shop production shop-trial");
  if (auto status = config.ParseMain(args)) return *status;
  return LoadModelVersion(flags, version, target, load);
}

int RunModelResume(const Args& args) {
  Config config("paramo model resume",
                "replaces a model in the cluster with one of its versions");
  VersionFlags flags(config);
  std::string version;
  bool yes = false;
  LoadOptions load;
  AddVersionArgument(config, version);
  config.Switch("yes", yes, "confirm the replacement").FlagOnly();
  AddLoadFlags(config, load);
  flags.cluster.AddTo(config);
  config.Check([&] {
    return yes ? absl::OkStatus()
               : absl::InvalidArgumentError(
                     "this discards the model's unpublished training; add "
                     "--yes, or use `paramo model branch`");
  });
  config.Example("paramo model resume shop production --yes");
  if (auto status = config.ParseMain(args)) return *status;
  return LoadModelVersion(flags, version, std::nullopt, load);
}

}  // namespace paramo::cli
