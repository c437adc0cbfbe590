// The `paramo model` commands.
#include "paramo/model.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/snapshot/support.h"
#include "common/base/log.h"

namespace paramo::cli {
namespace {

constexpr size_t kRunsShownMax = 5;

Cell NullCell() {
  Cell cell("-");
  cell.json = JsonValue();
  return cell;
}

Cell TextOrNull(const std::string& text) {
  return text.empty() ? NullCell() : Cell(text);
}

bool IsUsedParameter(const ModelEntry& entry) {
  return entry.kind == "parameter" && !entry.unused;
}

std::string EntryShapeText(const ModelEntry& entry) {
  if (!entry.shape) return "?";
  const auto extent = [](std::string* out, std::optional<uint64_t> size) {
    absl::StrAppend(out, size ? absl::StrCat(*size) : "keys");
  };
  return absl::StrCat("[", absl::StrJoin(*entry.shape, ",", extent), "]");
}

// Only those that differ from the defaults.
std::string EntryOptionsText(const TableSpec& spec) {
  std::vector<std::string> options;
  if (spec.storage != "f32") options.push_back("storage=" + spec.storage);
  if (spec.codec != "f32") options.push_back("codec=" + spec.codec);
  if (spec.admit_after > 1) {
    options.push_back(absl::StrCat("admit_after=", spec.admit_after));
  }
  if (spec.expire_after_seconds > 0) {
    options.push_back(absl::StrCat("expire_after=", spec.expire_after_seconds));
  }
  if (spec.max_rows > 0) {
    options.push_back(absl::StrCat("max_rows=", spec.max_rows));
  }
  if (spec.memory_budget > 0) {
    options.push_back(absl::StrCat("memory_budget=", spec.memory_budget));
  }
  return absl::StrJoin(options, " ");
}

std::string LastRunsText(const std::vector<ModelRun>& runs) {
  const size_t hidden = runs.size() - std::min(runs.size(), kRunsShownMax);
  Records rows({"run", "first_step", "last_step", "finished"});
  for (size_t i = hidden; i < runs.size(); ++i) {
    const ModelRun& run = runs[i];
    rows.Add({run.name, run.first_step,
              run.last_step ? Cell(*run.last_step) : NullCell(), run.finished});
  }
  std::string text = RecordsCell(rows).text;
  if (hidden > 0) {
    absl::StrAppend(&text, "--output json lists all ", runs.size(), " runs\n");
  }
  return text;
}

std::string ModelText(const ModelInfo& model) {
  std::string text = absl::StrCat("model ", Printable(model.name), ": dense ",
                                  Printable(model.dense));
  if (!model.run.empty()) text += ", run " + Printable(model.run);
  if (model.step) absl::StrAppend(&text, ", step ", *model.step);
  if (!model.phase.empty()) text += ", " + Printable(model.phase);
  if (model.released) text += ", stored by an earlier release";
  Records entries({"name", "kind", "shape", "dtype", "placement", "table",
                   "rule", "options"});
  for (const ModelEntry& entry : model.entries) {
    const std::string absent = entry.table.empty() ? "" : "(missing)";
    entries.Add({entry.name, (entry.unused ? "unused " : "") + entry.kind,
                 EntryShapeText(entry), entry.dtype, entry.placement,
                 entry.table, entry.spec ? entry.spec->rule.name : absent,
                 entry.spec ? EntryOptionsText(*entry.spec) : ""});
  }
  return text + "\n" + RecordsCell(entries).text + LastRunsText(model.runs);
}

struct ModelPairFlags {
  explicit ModelPairFlags(Config& config) {
    config.Positional("source", source, "the model");
    config.Positional("target", target, "the new name");
  }

  std::string source;
  std::string target;
};

}  // namespace

int RunModelList(const Args& args) {
  ClusterFlags flags;
  Config config("paramo model list", "lists the models of a cluster");
  flags.AddTo(config);
  config.Example("paramo model list --output json");
  if (auto status = config.ParseMain(args)) return *status;
  return WithCluster(flags, [&](Cluster& cluster) {
    const auto models = ListModels(cluster);
    if (!models.ok()) return Fail(models.status());
    Records records({"name", "dense", "step", "phase", "tables", "parameters",
                     "released", "error", "missing_tables"});
    for (const ModelInfo& model : *models) {
      records.Add({model.name, TextOrNull(model.dense),
                   model.step ? Cell(*model.step) : NullCell(),
                   TextOrNull(model.phase), model.tables.size(),
                   std::ranges::count_if(model.entries, IsUsedParameter),
                   model.released, model.error,
                   ListCell(model.missing_tables)});
    }
    return ShowRecords(flags, records);
  });
}

int RunModelShow(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo model show", "shows a model's parameters and buffers");
  config.Positional("name", name, "the model");
  flags.AddTo(config);
  config.Example("paramo model show shop");
  if (auto status = config.ParseMain(args)) return *status;
  return WithCluster(flags, [&](Cluster& cluster) -> int {
    const Result<ModelInfo> model = ShowModel(cluster, name);
    if (!model.ok()) return Fail(model.status());
    Print(flags.json() ? model->json + "\n" : ModelText(*model));
    return kExitOk;
  });
}

int RunModelCopy(const Args& args) {
  ClusterFlags flags;
  bool no_moments = false;
  Config config("paramo model copy",
                "copies a model at one step, while training continues");
  ModelPairFlags names(config);
  config.Switch("no-moments", no_moments, "give the copy new optimizer state")
      .FlagOnly();
  flags.AddTo(config);
  config.Example("paramo model copy shop shop-tuned --no-moments");
  if (auto status = config.ParseMain(args)) return *status;
  return WithProgress([&](const ProgressCallback& progress) {
    return WithCluster(flags, [&](Cluster& cluster) {
      const Status status =
          CopyModel(cluster, names.source, names.target,
                    {.moments = !no_moments, .progress = progress});
      if (!status.ok()) return Fail(status);
      return ShowDone(
          flags, "copied " + Printable(names.source) + " to " + names.target,
          {{"source", names.source},
           {"target", names.target},
           {"moments", !no_moments}});
    });
  });
}

int RunModelRename(const Args& args) {
  ClusterFlags flags;
  Config config("paramo model rename", "renames a model that has no workers");
  ModelPairFlags names(config);
  flags.AddTo(config);
  config.Example("paramo model rename shop-tuned shop-v2");
  if (auto status = config.ParseMain(args)) return *status;
  return WithCluster(flags, [&](Cluster& cluster) {
    const Status status = RenameModel(cluster, names.source, names.target);
    if (!status.ok()) return Fail(status);
    return ShowDone(
        flags, "renamed " + Printable(names.source) + " to " + names.target,
        {{"source", names.source}, {"target", names.target}});
  });
}

int RunModelDelete(const Args& args) {
  ClusterFlags flags;
  std::string name;
  bool yes = false;
  Config config("paramo model delete", "deletes a model's tables and its job");
  config.Positional("name", name, "the model");
  config.Switch("yes", yes, "confirm the deletion").FlagOnly();
  flags.AddTo(config);
  config.Check([&] {
    return yes ? absl::OkStatus()
               : absl::InvalidArgumentError(
                     "this deletes the model permanently; add --yes");
  });
  config.Example("paramo model delete shop-v2 --yes");
  if (auto status = config.ParseMain(args)) return *status;
  return WithCluster(flags, [&](Cluster& cluster) {
    const auto remains = DescribeModelRemains(cluster, name);
    if (!remains.ok()) return Fail(remains.status());
    const Status status = DeleteModel(cluster, name);
    if (!status.ok()) return Fail(status);
    std::string text = "deleted " + Printable(name);
    for (const std::string& line : *remains) absl::StrAppend(&text, "\n", line);
    return ShowDone(
        flags, text,
        {{"name", name}, {"deleted", true}, {"remains", ListCell(*remains)}});
  });
}

}  // namespace paramo::cli
