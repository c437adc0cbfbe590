#include "worker/job/job_data.h"

#include <algorithm>
#include <set>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/features/date_cells.h"
#include "common/text/unicode.h"
#include "worker/data/formats/label_check.h"

namespace paramo {
namespace {

constexpr size_t kHiddenLayersMax = FeatureModelOptions::kHiddenLayersMax;
constexpr size_t kLayerWeightsMax = FeatureModelOptions::kLayerWeightsMax;

void SetCriteoColumns(ExampleFormat& format) {
  format.columns = {format.label};
  for (int i = 1; i <= 13; ++i) {
    format.columns.push_back(format.numeric.emplace_back(absl::StrCat("I", i)));
  }
  for (int i = 1; i <= 26; ++i) {
    format.columns.push_back(
        format.categorical.emplace_back(absl::StrCat("C", i)));
  }
}

void ReadNames(YamlMap& data, const char* key, std::set<std::string>& used,
               std::vector<std::string>& names) {
  const YamlNode* list = data.Find(key);
  if (list != nullptr && list->kind == YamlNode::Kind::kNothing) return;
  data.List(key, [&](const YamlNode& node) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const std::string name, YamlText(node));
    names.push_back(name);
    return used.insert(name).second
               ? absl::OkStatus()
               : node.Error("column " + Quoted(name) + " is named twice");
  });
}

// Reads a column that has a role other than label or feature.
void ReadRole(YamlMap& data, const char* key, const std::string& label,
              std::string& name) {
  data.Text(key, name);
  if (data.Find(key) != nullptr && (name.empty() || name == label)) {
    data.Refuse(key, "expected the name of a column other than the label");
  }
}

void ReadDateOrders(YamlMap& data, ExampleFormat& format) {
  const bool has_pattern = std::ranges::any_of(
      format.numeric, [](auto& name) { return absl::StrContains(name, '*'); });
  const auto read = [&](const std::string& name,
                        const YamlNode& node) -> absl::Status {
    if (!has_pattern && !std::ranges::contains(format.numeric, name)) {
      return node.Error("column " + Quoted(name) + " is not in data.numeric");
    }
    PARAMO_ASSIGN_OR_RETURN(const std::string text, YamlText(node));
    const auto* found = std::ranges::find(kDateOrderNames, text);
    if (text.empty() || found == kDateOrderNames.end()) {
      return node.Error(
          "expected day_first, as in 25/12/2024 or 25.12.2024, or month_first, "
          "as in 12/25/2024");
    }
    format.dates[name] =
        static_cast<DateOrder>(found - kDateOrderNames.begin());
    return absl::OkStatus();
  };
  data.Entries("dates", read);
}

void ReadColumns(YamlMap& data, ExampleFormat& format) {
  data.Text("label", format.label).Required();
  std::set<std::string> used = {format.label};
  ReadNames(data, "numeric", used, format.numeric);
  ReadNames(data, "categorical", used, format.categorical);
  ReadNames(data, "multi_valued", used, format.multi_valued);
  if (!format.csv()) {
    data.Refuse("format",
                "list the feature columns in data.numeric, data.categorical or "
                "data.multi_valued");
  }
  ReadRole(data, "weight", format.label, format.weight);
  ReadRole(data, "id", format.label, format.id);
  ReadRole(data, "auc_group", format.label, format.group);
  ReadDateOrders(data, format);
  std::string absent = "error";
  data.Choice("absent_columns", absent, {"error", "missing"});
  format.absent_is_missing = absent == "missing";
  data.Text("separator", format.separator);
  format.stated.separator = data.Find("separator") != nullptr;
  if (format.separator == "\\t") format.separator = {'\t'};
  if (format.separator.empty()) {
    data.Refuse("separator", "is empty; write it in quotes, such as \"|\"");
  } else if (data.Find("separator") != nullptr && format.multi_valued.empty()) {
    data.Refuse("separator",
                "splits the columns in data.multi_valued, and there are none; "
                "data.delimiter separates columns");
  }
}

// Reads a punctuation character, or `none` as 0.
void ReadMark(YamlMap& data, const char* key, const char* example, char& mark) {
  std::string text(1, mark);
  if (data.Text(key, text).Find(key) == nullptr) return;
  if (text == "none") {
    mark = 0;
  } else if (text.size() == 1 && absl::ascii_ispunct(text[0])) {
    mark = text[0];
  } else {
    data.Refuse(key, absl::StrCat("expected `none` or one ASCII punctuation "
                                  "character, such as ",
                                  example));
  }
}

void ReadTextSyntax(YamlMap& data, ExampleFormat& format) {
  std::set<std::string> used;
  ReadNames(data, "columns", used, format.columns);
  ReadMark(data, "quote", "\"'\"", format.quote);
  ReadMark(data, "escape", "'\\'", format.escape);
  // Spark's name for doubled quotes.
  if (format.escape == format.quote) format.escape = 0;
  if (data.Text("delimiter", format.delimiters).Find("delimiter") != nullptr) {
    if (format.delimiters == "\\t") format.delimiters = {'\t'};
    if (format.delimiters.size() != 1) {
      data.Refuse("delimiter", "expected one ASCII character, such as \";\"");
    }
  }
  std::erase(format.delimiters, format.quote);
  std::erase(format.delimiters, format.escape);
  if (format.delimiters.empty()) {
    data.Refuse("delimiter",
                "expected one ASCII character that differs from data.quote and "
                "data.escape");
  }
  std::string decimal = "point";
  data.Choice("decimal", decimal, {"point", "comma"});
  format.decimal_comma = decimal == "comma";
  format.stated.decimal = data.Find("decimal") != nullptr;
  format.stated.quote = data.Find("quote") != nullptr;
}

void RefuseTextSyntax(YamlMap& data) {
  for (const char* key :
       {"columns", "quote", "escape", "delimiter", "decimal"}) {
    if (data.Find(key) == nullptr) continue;
    data.Refuse(key, "applies to csv and tsv, not to parquet; remove it");
  }
}

void ReadBadRowLimit(YamlMap& data, BadRowLimit& limit) {
  std::string text = "0";
  data.Text("max_bad_rows", text);
  absl::string_view number = text;
  if (absl::ConsumeSuffix(&number, "%")) {
    const auto percent =
        ParseNumber(absl::StripTrailingAsciiWhitespace(number), {0, 100});
    limit.percent = percent.value_or(0);
    if (percent.ok()) return;
  } else if (const auto rows = ParseInt(number, {}); rows.ok()) {
    limit.rows = *rows;
    return;
  }
  data.Refuse("max_bad_rows",
              "expected a whole number of rows, such as 100, or a share of up "
              "to 100%, such as 0.01%");
}

void ReadNegativeLabel(YamlMap& data, ExampleFormat& format) {
  data.Text("negative", format.negative);
  if (!format.negative.empty()) {
    if (format.positive.empty() ||
        IsSameLabel(format.positive, format.negative)) {
      data.Refuse("negative", "needs another label in data.positive");
    }
  } else if (format.max_bad_rows.allows_any() && !format.positive.empty() &&
             !IsUsualClass(ParseLabel(format.positive))) {
    data.Refuse("max_bad_rows",
                "needs both classes to recognize a bad label; name the other "
                "one in data.negative");
  }
}

void ReadDeepFm(YamlMap& model, JobFile& job) {
  FeatureModelOptions& options = job.feature_model;
  options.dim = 8;
  model.Int("dim", options.dim, {1, int64_t{kDimMax}});
  if (model.Find("hidden") == nullptr) options.hidden = {64, 32};
  model.List("hidden", [&](const YamlNode& node) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const int64_t width,
                            YamlInt(node, {1, int64_t{kDimMax}}));
    options.hidden.push_back(width);
    return options.hidden.size() <= kHiddenLayersMax
               ? absl::OkStatus()
               : node.Error(absl::StrCat("give at most ", kHiddenLayersMax,
                                         " hidden layers"));
  });
  if (const absl::Status sized = SetFieldCount(job); !sized.ok()) {
    model.Refuse("kind", sized.message());
  }
}

}  // namespace

YamlMap& ReadPaths(YamlMap& data, const char* key, std::string& paths) {
  const YamlNode* list = data.Find(key);
  if (list != nullptr && list->kind == YamlNode::Kind::kList &&
      list->items.empty()) {
    data.Refuse(key, "the list is empty; name at least one file");
  }
  return data.List(key, [&](const YamlNode& node) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const std::string path, YamlText(node));
    if (&node != list && (path.empty() || absl::StrContains(path, '\n'))) {
      return node.Error("expected a file, a folder or a glob on one line");
    }
    absl::StrAppend(&paths, paths.empty() ? "" : "\n", path);
    return absl::OkStatus();
  });
}

void ReadExampleFormat(YamlMap& data, JobFile& job) {
  ExampleFormat& format = job.example_format;
  std::string scaling = "none";
  format.parquet = job.data_format == "parquet";
  if (job.data_format == "criteo") {
    SetCriteoColumns(format);
    scaling = "log";
  } else if (format.parquet && data.Find("test_file") == nullptr) {
    ReadColumns(data, format);
    RefuseTextSyntax(data);
  } else if (job.data_format != "libsvm") {
    ReadColumns(data, format);
    ReadTextSyntax(data, format);
  }
  ReadPaths(data, "test_file", job.test_file);
  format.skips_group = !job.test_file.empty();
  data.Text("positive", format.positive);
  ReadBadRowLimit(data, format.max_bad_rows);
  ReadNegativeLabel(data, format);
  if (data.Find("threshold") != nullptr) {
    data.Number("threshold", format.threshold.emplace(), {-1e30, 1e30});
    if (!format.positive.empty()) {
      data.Refuse("threshold",
                  "and data.positive both choose the positive labels; keep "
                  "one of them");
    }
  }
  data.Choice("scaling", scaling, {"none", "log", "standard"});
  // Without a stated scaling, AdoptModel decides.
  format.stated.scaling = data.Find("scaling") != nullptr || scaling != "none";
  format.scaling = scaling == "log"        ? Scaling::kLog
                   : scaling == "standard" ? Scaling::kStandard
                                           : Scaling::kNone;
}

void ReadFeatureModel(YamlMap& model, JobFile& job) {
  ExampleFormat& format = job.example_format;
  std::string task = "classification";
  model.Choice("task", task, {"classification", "regression"});
  format.regression = task == "regression";
  if (format.regression && (format.threshold || !format.positive.empty())) {
    model.Refuse(
        "task",
        absl::StrCat("regression predicts the label itself; remove ",
                     format.threshold ? "data.threshold" : "data.positive"));
  }
  if (format.regression && !format.group.empty()) {
    model.Refuse("task", "regression has no AUC; remove data.auc_group");
  }
  model.Number("l2", job.l2, {0, 1e9});
  format.count_keys = job.l2 > 0;
  if (job.kind().tables != nullptr) job.feature_model.kind = &job.kind();
  if (job.kind().HasOption("hidden")) ReadDeepFm(model, job);
}

absl::Status SetFieldCount(JobFile& job) {
  if (!job.kind().has_layers) return absl::OkStatus();
  job.example_format.has_embeddings = job.kind().has_embeddings;
  job.feature_model.fields = job.example_format.fields();
  const std::vector<size_t> layers = job.feature_model.Layers();
  for (size_t i = 1; i < layers.size(); ++i) {
    if (layers[i - 1] * layers[i] <= kLayerWeightsMax) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "a layer of ", layers[i - 1], " x ", layers[i], " exceeds ",
        kLayerWeightsMax, " weights; lower model.dim or model.hidden"));
  }
  return absl::OkStatus();
}

void ReadEarlyStopping(YamlMap& map, JobFile& job) {
  map.Map("early_stopping", [&](YamlMap& part) {
    part.Int("patience", job.patience, {1, kEpochsMax}).Required();
    std::string keep;
    part.Choice("keep", keep, {"best", "last"});
    job.keep_best = keep != "last";
  });
}

absl::Status CheckClassifier(const YamlNode& root, const JobFile& job) {
  const bool federated = job.strategy == Strategy::kFederated;
  if (federated && job.l2 > 0) {
    return root.Find("model")->Find("l2")->Error(
        "needs counts over all of the data, which sites do not share; remove "
        "it");
  }
  const std::string& partition = job.federated.simulation.partition;
  if (job.example_format.regression &&
      (partition == "dirichlet" || partition == "shards")) {
    return root.Find("simulation")
        ->Error("regression has no classes to divide; use partition iid");
  }
  const YamlNode* early_stopping = root.Find("early_stopping");
  if (early_stopping == nullptr) return absl::OkStatus();
  if (!job.classifier()) {
    return early_stopping->Error("needs the model logistic or deepfm");
  }
  if (federated) {
    return early_stopping->Error(
        "does not apply to strategy federated; set federated.rounds");
  }
  if (job.sync.kind == Sync::kRound || job.sync.backup_workers > 0) {
    return early_stopping->Error(absl::StrCat("does not work with sync ",
                                              job.sync.ToString(),
                                              "; use bsp, ssp:S or async"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
