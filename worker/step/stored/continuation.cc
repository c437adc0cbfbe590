#include "worker/step/stored/continuation.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/features/time_columns.h"
#include "common/model/unseen_values.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "worker/data/split/training_summary.h"
#include "worker/job/job_columns.h"
#include "worker/job/step_scale.h"
#include "worker/model/reference_rule.h"
#include "worker/step/stored/saved_tables.h"
#include "worker/step/stored/schema_table.h"

namespace paramo {
namespace {

// A logistic model can gain columns, because its rows do not depend on them.
absl::Status CheckExtends(const ModelSchema& trained, ModelSchema job) {
  const std::vector<std::string> known = FieldNames(trained.format);
  ExampleFormat& format = job.format;
  absl::Status same = CheckSameModel(trained, job);
  if (same.ok() || job.model.kind->has_layers || known.empty()) return same;
  for (auto* names :
       {&format.numeric, &format.categorical, &format.multi_valued}) {
    std::erase_if(*names, [&](const std::string& name) {
      return !std::ranges::contains(known, name);
    });
  }
  absl::Status rest = CheckSameModel(trained, job);
  if (format.absent_is_missing) return rest;
  return absl::FailedPreconditionError(absl::StrCat(
      same.message(),
      rest.ok() ? "; to add columns, set `data.absent_columns: missing`" : ""));
}

absl::Status AdoptSchema(const ModelSchema& schema, JobFile& job) {
  const ExampleFormat& stored = schema.format;
  const std::vector<std::string> known = FieldNames(stored);
  PARAMO_RETURN_IF_ERROR(ExpandColumnPatterns(job, known));
  ExampleFormat& format = job.example_format;
  format.key_version = stored.key_version;
  format.reading_version = stored.reading_version;
  if (!format.stated.scaling) format.scaling = stored.scaling;
  if (stored.split != SplitRule::kOrder) {
    format.split = stored.split;
    format.split_id = stored.split_id;
  }
  PARAMO_RETURN_IF_ERROR(CheckExtends(schema, SchemaOf(job)));
  format.added_columns = stored.added_columns;
  for (const std::string& name : FieldNames(format)) {
    if (std::ranges::contains(known, name)) continue;
    LogInfo("the model gains the column %s", Quoted(name));
    format.added_columns.push_back(name);
  }
  return absl::OkStatus();
}

absl::Status FitOptimizerState(JobFile& job, ModelState& state) {
  const bool kept = state.schema && state.schema->rule == job.rule;
  if (kept) {
    AdoptGradientScale(state.schema->job_version, job);
  } else if (job.rule != "sgd") {
    LogWarning(
        "the saved model has no state of the rule %s, so the first steps are "
        "as large as for a new model; consider a lower optimizer.lr",
        job.rule);
  }
  for (size_t t = 0; const SparseTable& table : job.feature_model.Tables()) {
    TableState& rows = state.tables[t++];
    const ReferenceRule rule(job.rule, job.rule_params, /*rows=*/0, table.dim);
    if (!kept) {
      rows.slots = rule.InitialSlots(rows.values);
      rows.steps.clear();
    }
    const auto finite = [](float x) { return std::isfinite(x); };
    if (rows.slots.size() != rows.keys.size() * rule.slot_floats() ||
        (!rows.steps.empty() && rows.steps.size() != rows.keys.size()) ||
        !std::ranges::all_of(rows.values, finite) ||
        !std::ranges::all_of(rows.slots, finite)) {
      return absl::InvalidArgumentError(absl::StrCat(
          "table ", table.name,
          " has a value that is not finite, or lacks its optimizer state"));
    }
  }
  return absl::OkStatus();
}

// A file from before release 0.8.0 may list keys whose rows were deleted.
void ForgetKeysWithoutRows(const TableState& weights, JobFile& job) {
  auto earlier = std::make_shared<EarlierTraining>(*job.example_format.earlier);
  std::erase_if(earlier->summary.keys, [&](const TrainingSummary::Key& key) {
    return !std::ranges::binary_search(weights.keys, key.key);
  });
  job.example_format.earlier = std::move(earlier);
}

absl::Status ReadAndAdopt(const std::string& file, JobFile& job,
                          ModelState& state) {
  PARAMO_ASSIGN_OR_RETURN(state.schema, LoadSavedSchema(file));
  PARAMO_ASSIGN_OR_RETURN(state.training_summary, LoadTrainingSummary(file));
  PARAMO_RETURN_IF_ERROR(AdoptModel(&state, job));
  PARAMO_ASSIGN_OR_RETURN(state.tables,
                          LoadSavedState(file, job.feature_model));
  ForgetKeysWithoutRows(state.tables[kWeightTable], job);
  return FitOptimizerState(job, state);
}

// Another unit of time would change the mean a thousandfold.
bool HasOnlyTimePassed(const Standardizer& stored,
                       const std::optional<Standardizer>& now) {
  return now.has_value() && std::abs(now->mean - stored.mean) < stored.mean / 2;
}

// Returns whether it has warned.
bool WarnIfMoved(const std::string& name, const Standardizer& stored,
                 const std::optional<Standardizer>& now) {
  constexpr double kFarDeviations = 3;
  constexpr double kFarRatio = 10;
  if (!now.has_value()) return false;
  const double ratio = now->deviation / stored.deviation;
  // A column such as the weekday is constant within a day.
  if (std::abs(now->mean - stored.mean) <= kFarDeviations * stored.deviation &&
      ratio < kFarRatio && (ratio == 0 || ratio > 1 / kFarRatio)) {
    return false;
  }
  LogWarning(
      "column %s has moved far from the model's statistics: its mean is %g and "
      "its standard deviation %g, but they were %g and %g; check its unit, "
      "or train a new model without a column that keeps growing",
      Quoted(name), now->mean, now->deviation, stored.mean, stored.deviation);
  return true;
}

}  // namespace

absl::Status AdoptModel(const ModelState* trained, JobFile& job) {
  ExampleFormat& format = job.example_format;
  format.split = SplitRule::kUndecided;
  format.split_id = format.id;
  if (trained == nullptr) {
    format.reading_version = kReadingVersion;
    if (!format.stated.scaling && format.csv()) {
      format.scaling = Scaling::kStandard;
    }
    return ExpandColumnPatterns(job);
  }
  const auto earlier = std::make_shared<EarlierTraining>();
  PARAMO_ASSIGN_OR_RETURN(earlier->summary,
                          DecodeTrainingSummary(trained->training_summary));
  format.earlier = earlier;
  if (const auto& schema = trained->schema) {
    earlier->labels = {schema->positive_label, schema->negative_label};
    return AdoptSchema(*schema, job);
  }
  PARAMO_RETURN_IF_ERROR(AssumeEarlierRelease(format));
  format.split = SplitRule::kOrder;  // nothing could record another
  LogWarning(
      "model %s has no schema, so nothing checks that the columns and "
      "data.scaling are those that trained it%s, and held-out rows may have "
      "been trained on; to give it one, run paramo-worker --record-schema with "
      "its original job file and data",
      job.table_prefix,
      format.scaling == Scaling::kStandard
          ? ", and the scaling statistics are those of the present data"
          : "");
  return ExpandColumnPatterns(job);
}

absl::StatusOr<ModelState> AdoptSavedModel(const std::string& file,
                                           JobFile& job) {
  ModelState state;
  PARAMO_RETURN_IF_ERROR(Annotate(ReadAndAdopt(file, job, state), file));
  return state;
}

absl::Status AdoptStatistics(const ModelSchema& trained, const Workload& work) {
  PARAMO_RETURN_IF_ERROR(CheckExtends(trained, SchemaOf(work)));
  const ExampleFormat& format = work.job.example_format;
  const ScalingStatistics& stored = trained.statistics;
  FeatureScaler& scaler = *work.scaler;
  for (const std::string& name : format.numeric) {
    const auto found =
        stored.features.find(ColumnKey(name, format.key_version));
    if (found == stored.features.end()) continue;
    if (scaler.count(found->first) == 0) {
      LogWarning("all values of column %s are missing in the training data",
                 Quoted(name));
    }
    if (stored.provisional.contains(found->first)) continue;
    const std::optional<Standardizer> now = scaler.Observed(found->first);
    if (format.limits_outliers() &&
        IsTimeColumn(stored.columns, found->first) &&
        HasOnlyTimePassed(found->second, now)) {
      continue;
    }
    WarnIfMoved(name, found->second, now);
  }
  if (!format.csv()) {  // LIBSVM may have millions, so one is enough
    for (const auto& [key, scale] : stored.features) {
      if (WarnIfMoved(absl::StrCat(key), scale, scaler.Observed(key))) break;
    }
  }
  WarnIfMoved(format.label, stored.label, scaler.ObservedLabel());
  scaler.Keep(stored);
  WarnOfNullWords(scaler.ComputeStatistics().columns, format);
  return absl::OkStatus();
}

}  // namespace paramo
