#include "worker/job/job_data.h"

#include <algorithm>
#include <set>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"

namespace paramo {
namespace {

constexpr size_t kHiddenLayersMax = 16;
constexpr size_t kLayerWeightsMax = size_t{1} << 24;  // 64 MiB in every step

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
  data.List(key, [&](const YamlNode& node) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const std::string name, YamlText(node));
    names.push_back(name);
    return used.insert(name).second
               ? absl::OkStatus()
               : node.Error(absl::StrCat("column `", name, "` is named twice"));
  });
}

void ReadColumns(YamlMap& data, ExampleFormat& format) {
  data.Text("label", format.label).Required();
  std::set<std::string> used = {format.label};
  ReadNames(data, "numeric", used, format.numeric);
  ReadNames(data, "categorical", used, format.categorical);
  used.clear();
  ReadNames(data, "columns", used, format.columns);
  if (!format.csv()) {
    data.Fail(data.Find("format")->Error(
        "list the feature columns in data.numeric, data.categorical or both"));
  }
  if (const YamlNode* node = data.Find("delimiter")) {
    format.delimiters = node->text == "\\t" ? "\t" : node->text;
    if (format.delimiters.size() != 1 || node->text == "\"") {
      data.Fail(node->Error("expected one ASCII character, such as \";\""));
    }
  }
  std::string decimal = "point";
  data.Choice("decimal", decimal, {"point", "comma"});
  format.decimal_comma = decimal == "comma";
}

}  // namespace

void ReadExampleFormat(YamlMap& data, JobFile& job) {
  ExampleFormat& format = job.example_format;
  std::string scaling = "none";
  if (job.data_format == "criteo") {
    SetCriteoColumns(format);
    scaling = "log";
  } else if (job.data_format != "libsvm") {
    ReadColumns(data, format);
  }
  data.Text("test_file", job.test_file);
  data.Text("positive", format.positive);
  data.Choice("scaling", scaling, {"none", "log", "standard"});
  format.scaling = scaling == "log"        ? Scaling::kLog
                   : scaling == "standard" ? Scaling::kStandard
                                           : Scaling::kNone;
}

void ReadDeepFm(YamlMap& model, JobFile& job) {
  FeatureModelOptions& options = job.feature_model;
  options.fields = job.example_format.fields();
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
  const std::vector<size_t> layers = options.Layers();
  for (size_t i = 1; i < layers.size(); ++i) {
    if (layers[i - 1] * layers[i] <= kLayerWeightsMax) continue;
    model.Fail(model.Find("kind")->Error(absl::StrCat(
        "a layer of ", layers[i - 1], " x ", layers[i], " exceeds ",
        kLayerWeightsMax, " weights; lower model.dim or model.hidden")));
  }
}

}  // namespace paramo
