#include "common/model/model_schema.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <limits>
#include <map>
#include <optional>
#include <set>
#include <type_traits>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/limits.h"
#include "common/features/date_cells.h"
#include "common/features/label_value.h"
#include "common/model/unseen_values.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "nlohmann/json.hpp"

namespace paramo {
namespace {

using Json = nlohmann::json;
using DateOrders = decltype(ExampleFormat::dates);
using Standardizers = decltype(ScalingStatistics::features);
using NumbersByKey = decltype(ScalingStatistics::reaches);

constexpr int kSchemaVersion = 1;
constexpr std::array kScalingNames = {"none", "log", "standard"};

constexpr std::array kSplitNames = {"order", "undecided", "values", "place",
                                    "id"};

// Whether a job file must agree with an entry. An optional one is free, and
// a stored schema may lack it.
enum class Entry { kBinding, kFree, kOptional };

template <typename Schema, typename Visit>
void ForEachEntry(Schema& schema, Visit visit) {
  using enum Entry;
  auto& format = schema.format;
  visit("model.dim", schema.model.dim, kBinding);
  visit("model.hidden", schema.model.hidden, kBinding);
  visit("model.buckets", schema.buckets, kBinding);
  visit("data.label", format.label, kBinding);
  visit("data.numeric", format.numeric, kBinding);
  visit("data.categorical", format.categorical, kBinding);
  visit("data.multi_valued", format.multi_valued, kBinding);
  visit("data.scaling", format.scaling, kBinding);
  visit("data.threshold", format.threshold, kBinding);
  visit("data.positive", format.positive, kFree);  // see SamePositive
  visit("data.columns", format.columns, kFree);
  visit("data.delimiters", format.delimiters, kFree);
  visit("data.decimal_comma", format.decimal_comma, kFree);
  visit("data.quote", format.quote, kFree);
  visit("data.escape", format.escape, kFree);
  visit("data.separator", format.separator, kFree);
  visit("data.parquet", format.parquet, kFree);
  visit("data.id", format.id, kFree);
  visit("key_version", format.key_version, kFree);
  visit("label.positive", schema.positive_label, kFree);
  visit("label.negative", schema.negative_label, kFree);
  visit("label.mean", schema.statistics.label.mean, kFree);
  visit("label.deviation", schema.statistics.label.deviation, kFree);
  visit("statistics", schema.statistics.features, kFree);
  visit("unseen", schema.unseen, kFree);
  visit("data.absent_is_missing", format.absent_is_missing, kOptional);
  visit("reading_version", format.reading_version, kOptional);
  visit("split.rule", format.split, kOptional);
  visit("split.id", format.split_id, kOptional);
  visit("split.added_columns", format.added_columns, kOptional);
  visit("optimizer.rule", schema.rule, kOptional);
  visit("model.joined", schema.model.is_joined, kOptional);
  visit("job_version", schema.job_version, kOptional);
  visit("profiles", schema.statistics.columns, kOptional);
  visit("reaches", schema.statistics.reaches, kOptional);
  visit("provisional", schema.statistics.provisional, kOptional);
  visit("data.dates", format.dates, kOptional);
  visit("data.states_quote", format.stated.quote, kOptional);
  visit("data.states_decimal", format.stated.decimal, kOptional);
  visit("data.max_bad_rows", format.max_bad_rows.rows, kOptional);
  visit("data.max_bad_percent", format.max_bad_rows.percent, kOptional);
}

template <typename T>
Json ToJson(const T& value) {
  return value;
}
Json ToJson(char c) { return std::string(c == 0 ? 0 : 1, c); }
Json ToJson(Scaling scaling) {
  return kScalingNames[static_cast<size_t>(scaling)];
}
Json ToJson(SplitRule rule) { return kSplitNames[static_cast<size_t>(rule)]; }
Json ToJson(const std::optional<double>& number) {
  return number.has_value() ? Json(*number) : Json();
}
Json ToJson(const DateOrders& dates) {
  Json object = Json::object();
  for (const auto& [name, order] : dates) {
    object[name] = kDateOrderNames[static_cast<size_t>(order)];
  }
  return object;
}
Json ToJson(const Standardizers& features) {
  Json rows = Json::array();
  for (const auto& [key, scale] :
       std::map<uint64_t, Standardizer>(features.begin(), features.end())) {
    rows.push_back({key, scale.mean, scale.deviation});
  }
  return rows;
}
Json ToJson(const NumbersByKey& numbers) {
  return std::map<uint64_t, double>(numbers.begin(), numbers.end());
}
Json ToJson(const ColumnProfiles& profiles) {
  Json rows = Json::array();
  for (const auto& [key, profile] : profiles) {
    Json row = {key, profile.traits};
    if (profile.min <= profile.max) {
      row.insert(row.end(), {profile.min, profile.max});
    }
    rows.push_back(row);
  }
  return rows;
}

// Each FromJson returns whether `json` has the type of `out`.
template <typename T>
bool FromJson(const Json& json, T& out) {
  const bool fits = std::is_same_v<T, std::string> ? json.is_string()
                    : std::is_same_v<T, bool>      ? json.is_boolean()
                    : std::is_integral_v<T>        ? json.is_number_unsigned()
                                                   : json.is_number();
  if (fits) out = json.get<T>();
  return fits;
}
template <typename T>
bool FromJson(const Json& json, std::vector<T>& out) {
  return json.is_array() &&
         std::all_of(json.begin(), json.end(), [&](const Json& item) {
           return FromJson(item, out.emplace_back());
         });
}
bool FromJson(const Json& json, char& out) {
  std::string text;
  if (!FromJson(json, text)) return false;
  out = text[0];
  return text.size() <= 1;
}
template <typename Names, typename Enum>
bool FromName(const Json& json, const Names& names, Enum& out) {
  std::string text;
  if (!FromJson(json, text)) return false;
  const auto* found = std::ranges::find(names, text);
  out = static_cast<Enum>(found - names.begin());
  return found != names.end();
}
bool FromJson(const Json& json, const ModelKind*& out) {
  std::string name;
  const ModelKind* kind = FromJson(json, name) ? FindModelKind(name) : nullptr;
  if (kind == nullptr || kind->input != ModelInput::kFeatures) return false;
  out = kind;
  return true;
}
bool FromJson(const Json& json, Scaling& out) {
  return FromName(json, kScalingNames, out);
}
bool FromJson(const Json& json, SplitRule& out) {
  return FromName(json, kSplitNames, out);
}
bool FromJson(const Json& json, std::optional<double>& out) {
  return json.is_null() || FromJson(json, out.emplace());
}
bool FromJson(const Json& json, DateOrders& out) {
  if (!json.is_object()) return false;
  for (const auto& item : json.items()) {
    if (!FromName(item.value(), kDateOrderNames, out[item.key()])) return false;
  }
  return true;
}
bool FromJson(const Json& json, Standardizers& out) {
  return json.is_array() &&
         std::all_of(json.begin(), json.end(), [&](const Json& row) {
           uint64_t key = 0;
           return row.is_array() && row.size() == 3 && FromJson(row[0], key) &&
                  FromJson(row[1], out[key].mean) &&
                  FromJson(row[2], out[key].deviation) &&
                  out[key].deviation > 0;
         });
}
bool FromJson(const Json& json, NumbersByKey& out) {
  return json.is_array() &&
         std::all_of(json.begin(), json.end(), [&](const Json& row) {
           uint64_t key = 0;
           return row.is_array() && row.size() == 2 && FromJson(row[0], key) &&
                  FromJson(row[1], out[key]);
         });
}
bool FromJson(const Json& row, ColumnProfile& out) {
  if (!FromJson(row[1], out.traits)) return false;
  if (row.size() == 2) return true;
  constexpr double kMax = std::numeric_limits<float>::max();
  ValueRange range;
  if (row.size() != 4 || !FromJson(row[2], range.min) ||
      !FromJson(row[3], range.max) || range.empty() || range.min < -kMax ||
      range.max > kMax) {
    return false;
  }
  out.min = static_cast<float>(range.min);
  out.max = static_cast<float>(range.max);
  return true;
}
bool FromJson(const Json& json, ColumnProfiles& out) {
  return json.is_array() &&
         std::all_of(json.begin(), json.end(), [&](const Json& row) {
           uint64_t key = 0;
           return row.is_array() && row.size() >= 2 && FromJson(row[0], key) &&
                  FromJson(row, out[key]);
         });
}

// The entries that a job file must agree with.
Json Definition(const ModelSchema& schema) {
  Json json = {{"model.kind", schema.model.kind->name},
               {"model.task",
                schema.format.regression ? "regression" : "classification"}};
  ForEachEntry(schema, [&](const char* key, const auto& value, Entry entry) {
    if (entry == Entry::kBinding) json[key] = ToJson(value);
  });
  return json;
}

std::string Dump(const Json& json, bool ascii) {
  return json.dump(/*indent=*/-1, ' ', ascii, Json::error_handler_t::replace);
}

// Returns the key of an entry that no job file could have produced, or null.
const char* FindInvalidEntry(const ModelSchema& schema) {
  const ExampleFormat& format = schema.format;
  const std::vector<std::string> names = FieldNames(format);
  const auto in_range = [](size_t size) {
    return size >= 1 && size <= kDimMax;
  };
  if (schema.model.kind->has_embeddings ? !in_range(schema.model.dim)
                                        : schema.model.dim != 0) {
    return "model.dim";
  }
  if (schema.model.is_joined && !schema.model.kind->has_embeddings) {
    return "model.joined";
  }
  if (schema.model.hidden.size() > FeatureModelOptions::kHiddenLayersMax ||
      !std::ranges::all_of(schema.model.hidden, in_range)) {
    return "model.hidden";
  }
  const std::vector<size_t> layers = schema.model.Layers();
  for (size_t i = 1; i < layers.size(); ++i) {
    if (layers[i - 1] * layers[i] > FeatureModelOptions::kLayerWeightsMax) {
      return "model.hidden";
    }
  }
  if (std::set(names.begin(), names.end()).size() < names.size()) {
    return "data.categorical";
  }
  if (format.delimiters.empty() ||
      !std::ranges::all_of(format.delimiters, absl::ascii_isascii)) {
    return "data.delimiters";
  }
  if (format.separator.empty()) return "data.separator";
  const double percent = format.max_bad_rows.percent;
  if (percent < 0 || percent > 100) return "data.max_bad_percent";
  if (format.key_version < 1) return "key_version";
  if (format.reading_version < 1) return "reading_version";
  if (schema.statistics.label.deviation <= 0) return "label.deviation";
  for (const auto& [key, reach] : schema.statistics.reaches) {
    if (reach <= 0) return "reaches";
  }
  const auto is_share = [](float x) { return x >= 0 && x <= 1; };
  const bool complete =
      schema.unseen.empty() || schema.unseen.size() == format.fields();
  return complete && std::ranges::all_of(schema.unseen, is_share) ? nullptr
                                                                  : "unseen";
}

// Either side may know its positive label from the data or from data.positive.
const std::string& PositiveOf(const ModelSchema& schema) {
  return schema.positive_label.empty() ? schema.format.positive
                                       : schema.positive_label;
}

bool SamePositive(const ModelSchema& a, const ModelSchema& b) {
  return PositiveOf(a).empty() || PositiveOf(b).empty() ||
         IsSameLabel(PositiveOf(a), PositiveOf(b));
}

}  // namespace

std::string EncodeSchema(const ModelSchema& schema) {
  Json json = Definition(schema);
  json["version"] = kSchemaVersion;
  ForEachEntry(schema, [&](const char* key, const auto& value, Entry) {
    json[key] = ToJson(value);
  });
  // These entries are absent while they have their defaults.
  if (schema.job_version == 1) json.erase("job_version");
  if (!schema.model.is_joined) json.erase("model.joined");
  if (schema.statistics.columns.empty()) json.erase("profiles");
  if (schema.statistics.reaches.empty()) json.erase("reaches");
  if (schema.statistics.provisional.empty()) json.erase("provisional");
  const ExampleFormat& format = schema.format;
  if (format.dates.empty()) json.erase("data.dates");
  if (!format.stated.quote) json.erase("data.states_quote");
  if (!format.stated.decimal) json.erase("data.states_decimal");
  if (format.max_bad_rows.rows == 0) json.erase("data.max_bad_rows");
  if (format.max_bad_rows.percent == 0) json.erase("data.max_bad_percent");
  return Dump(json, /*ascii=*/true);
}

absl::StatusOr<ModelSchema> DecodeSchema(absl::string_view text) {
  const Json json = Json::parse(text.begin(), text.end(), nullptr,
                                /*allow_exceptions=*/false);
  const char* invalid = nullptr;
  const auto read = [&](const char* key, auto& value,
                        Entry entry = Entry::kFree) {
    const auto found = json.find(key);
    if (found == json.end() && entry == Entry::kOptional) return;
    if (invalid == nullptr && (found == json.end() || !FromJson(*found, value)))
      invalid = key;
  };
  ModelSchema schema;
  uint64_t version = 0;
  std::string task;
  read("version", version);
  read("model.kind", schema.model.kind);
  read("model.task", task);
  ForEachEntry(schema, read);
  if (version > kSchemaVersion || schema.format.key_version > kKeyVersion ||
      schema.format.reading_version > kReadingVersion) {
    return absl::FailedPreconditionError(
        "the model was written by a later release; upgrade paramo-worker");
  }
  schema.format.regression = task == "regression";
  schema.format.has_embeddings = schema.model.kind->has_embeddings;
  schema.model.fields = schema.format.fields();
  if (invalid == nullptr) invalid = FindInvalidEntry(schema);
  if (invalid == nullptr) return schema;
  return absl::DataLossError(absl::StrCat(
      "the model's schema is damaged: ", invalid, " is missing or invalid"));
}

absl::Status CheckSameModel(const ModelSchema& trained,
                            const ModelSchema& job) {
  Json expected = Definition(trained);
  Json actual = Definition(job);
  if (!SamePositive(trained, job)) {
    expected["the positive label"] = PositiveOf(trained);
    actual["the positive label"] = PositiveOf(job);
  }
  const auto show = [](const Json& json) {
    return json.is_null() ? "not set"
                          : Readable(Dump(json, /*ascii=*/false), 400);
  };
  std::vector<std::string> differences;
  for (const auto& item : expected.items()) {
    if (item.value() == actual[item.key()]) continue;
    differences.push_back(absl::StrCat(item.key(), " is ",
                                       show(actual[item.key()]), " but was ",
                                       show(item.value()), " in training"));
  }
  if (differences.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(
      "the job file does not match the model: " +
      absl::StrJoin(differences, "; ") +
      "; to use this model, go back to the settings of its training");
}

}  // namespace paramo
