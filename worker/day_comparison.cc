#include "worker/day_comparison.h"

#include <cmath>
#include <functional>
#include <optional>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "absl/strings/str_cat.h"
#include "client/loading/local_version.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/features/label_value.h"
#include "common/model/joined_rows.h"
#include "common/model/scorer.h"
#include "common/versions/gate.h"
#include "worker/data/files/block_prefetch.h"
#include "worker/data/formats/label_check.h"
#include "worker/data/indexed_dataset.h"
#include "worker/data/phase_progress.h"
#include "worker/data/split/row_hashes.h"
#include "worker/model/metrics.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/stored/schema_table.h"

namespace paramo {
namespace {

using RowPlace = std::pair<size_t, size_t>;  // a file's index, and a line
using RowPlaces = absl::flat_hash_set<RowPlace>;
// Gets all rows, in order.
using RowFilter = std::function<bool(const Example&, RowPlace)>;

// The job says how the files are written, and the model what it reads of them.
ExampleFormat FormatForModel(const JobFile& job, const ModelSchema& schema) {
  const ExampleFormat& model = schema.format;
  ExampleFormat format = job.example_format;
  format.numeric = model.numeric;
  format.categorical = model.categorical;
  format.multi_valued = model.multi_valued;
  format.added_columns = model.added_columns;
  format.separator = model.separator;
  format.dates = model.dates;
  format.scaling = model.scaling;
  format.key_version = model.key_version;
  format.reading_version = model.reading_version;
  format.split = model.split;
  format.split_id = model.split_id;
  format.has_embeddings = schema.model.kind->has_embeddings;
  format.group = "";
  return format;
}

// Repeats the choice of RowSplit for a model's first run.
RowFilter MakeHeldOutFilter(const ExampleFormat& format) {
  return
      [hasher = RowHasher(format), rule = format.split, file = SIZE_MAX,
       number = uint64_t{0}](const Example& example, RowPlace place) mutable {
        const RowHash row = hasher.Hash(example);
        if (std::exchange(file, place.first) != place.first)
          number = row.values;
        if (rule == SplitRule::kId) return row.has_id && IsHeldOut(row.id);
        return IsHeldOut(rule == SplitRule::kValues ? row.values : number++);
      };
}

// Scores the rows of some files with one model. Borrows the job and the format.
class FileScorer {
 public:
  FileScorer(const JobFile& job, const ExampleFormat& format,
             const ModelSchema& schema, TrainedRows rows, std::string positive)
      : format_(format),
        positive_(std::move(positive)),
        model_(MakeFeatureModel(schema.model, job.threads)),
        scorer_(*model_, std::move(rows), format, schema.statistics.label),
        scaler_(format),
        metrics_(format.regression, job.cache_dir) {
    scaler_.Keep(schema.statistics);
  }

  absl::StatusOr<Evaluation> Score(const std::string& pattern,
                                   const RowFilter& is_wanted) {
    PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                            ListTestBlocks(pattern, format_, UINT64_MAX));
    const BlockPrefetch prefetch(blocks);
    for (size_t file = 0; file < blocks.size(); ++file) {
      const auto add = [&](const Example& example, const Position& position) {
        const RowPlace place = {file, position.line()};
        if (!is_wanted(example, place)) return absl::OkStatus();
        scored_.insert(place);
        return Add(example, position);
      };
      const auto skip = [](const BadRow&, const Position&) {
        return absl::OkStatus();
      };
      PARAMO_RETURN_IF_ERROR(
          ReadBlock(blocks[file], format_, OneByOne(add, skip)).status());
    }
    PARAMO_RETURN_IF_ERROR(Flush());
    progress_.Finish();
    Evaluation result = metrics_.Finish();
    PARAMO_RETURN_IF_ERROR(metrics_.status());
    return result;
  }

  const RowPlaces& scored() const { return scored_; }

 private:
  absl::Status Add(const Example& example, const Position& position) {
    if (format_.regression || format_.threshold) {
      const std::optional<float> target = ParseTarget(example.label, format_);
      if (!target) {
        return position.Error(ExplainBadTarget(example.label, format_));
      }
      if (format_.regression) batch_.targets.push_back(*target);
      batch_.labels.push_back(
          *target >= static_cast<float>(format_.threshold.value_or(0)));
    } else {
      batch_.labels.push_back(IsSameLabel(example.label, positive_));
    }
    batch_.weights.push_back(example.weight);
    scaler_.AppendScaled(example.features, batch_.sparse);
    return ++batch_.size < kScanExamples ? absl::OkStatus() : Flush();
  }

  absl::Status Flush() {
    if (batch_.size == 0) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const auto outputs, scorer_.Score(batch_));
    metrics_.Add(batch_, outputs);
    batch_ = {};
    return progress_.Advance(scored_.size());
  }

  const ExampleFormat& format_;
  const std::string positive_;
  const std::unique_ptr<FeatureModel> model_;
  ExampleScorer scorer_;
  FeatureScaler scaler_;
  Metrics metrics_;
  Batch batch_;
  RowPlaces scored_;
  PhaseProgress progress_{"scoring the reference rows"};
};

// Returns nothing if the version cannot score exactly `rows`.
absl::StatusOr<std::optional<Evaluation>> ScoreAliasVersion(
    const JobFile& job, uint64_t number, const std::string& pattern,
    const RowPlaces& rows, const std::string& positive) {
  PARAMO_ASSIGN_OR_RETURN(
      const auto version,
      serving::LoadLocalVersion({.store = job.release.store,
                                 .model = job.table_prefix,
                                 .reference = absl::StrCat(number),
                                 .data_dir = job.cache_dir,
                                 .threads = job.threads.count()}));
  const ModelSchema& schema = version.model->schema();
  ExampleFormat format = FormatForModel(job, schema);
  if (format.regression != schema.format.regression ||
      format.csv() != job.example_format.csv()) {
    return std::nullopt;
  }
  // The files of a new generation may lack a column of the old one.
  format.absent_is_missing = format.csv();
  FileScorer scorer(job, format, schema, version.model->MakeRows(version.rows),
                    positive);
  const auto result = scorer.Score(
      pattern,
      [&](const Example&, RowPlace place) { return rows.contains(place); });
  if (absl::IsInvalidArgument(result.status())) {
    LogWarning("version %d cannot score the rows: %s", number,
               result.status().message());
    return std::nullopt;
  }
  PARAMO_RETURN_IF_ERROR(result.status());
  if (scorer.scored().size() != rows.size()) return std::nullopt;
  return *result;
}

std::map<std::string, double> ListReferenceMetrics(
    const Evaluation& own, const std::optional<Evaluation>& other,
    size_t examples, bool is_regression) {
  const std::map<std::string, double> figures(own.figures.begin(),
                                              own.figures.end());
  std::map<std::string, double> metrics = {
      {versions::kReferenceExamples, static_cast<double>(examples)},
      {versions::kReferenceLoss, is_regression ? own.metric : own.loss},
      {versions::kReferenceAuc, is_regression ? NAN : own.metric},
      {versions::kReferenceMeanScore, figures.at("mean_score")},
      {versions::kReferenceMeanLabel, figures.at("mean_label")}};
  if (other) {
    // A regression's figures are roots, and a - b = (a^2 - b^2) / (a + b).
    metrics[versions::kReferenceAliasLoss] =
        is_regression ? other->metric : other->loss;
    metrics[versions::kReferenceChangeError] =
        StandardErrorOfRise(other->loss_in_parts, own.loss_in_parts) /
        (is_regression ? own.metric + other->metric : 1);
  }
  std::erase_if(metrics,
                [](const auto& item) { return !std::isfinite(item.second); });
  return metrics;
}

}  // namespace

absl::StatusOr<std::map<std::string, double>> CompareWithAliasVersion(
    Cluster& cluster, const JobFile& job, const DayStanding& standing) {
  std::string pattern = job.release.reference;
  if (pattern.empty() && !standing.is_new_model) {
    return std::map<std::string, double>();
  }
  PARAMO_ASSIGN_OR_RETURN(const auto schema,
                          FetchSchema(cluster, job.table_prefix));
  if (!schema) {
    return absl::FailedPreconditionError(
        "release.gate.reference needs a model with a schema; see paramo-worker "
        "--record-schema");
  }
  const ExampleFormat format = FormatForModel(job, *schema);
  RowFilter is_wanted = [](const Example&, RowPlace) { return true; };
  if (pattern.empty()) pattern = job.test_file;
  if (pattern.empty()) {
    pattern = job.data_file;
    is_wanted = MakeHeldOutFilter(format);
  }
  const FeatureModelOptions& model = schema->model;
  ClusterTables tables;
  PARAMO_RETURN_IF_ERROR(tables.Open(cluster, job, model.StoredTables()));
  FileScorer scorer(job, format, *schema,
                    model.is_joined
                        ? SplitTrainedRows(tables.rows(), model.Tables())
                        : tables.rows(),
                    schema->positive_label);
  PARAMO_ASSIGN_OR_RETURN(const Evaluation own,
                          scorer.Score(pattern, is_wanted));
  std::optional<Evaluation> other;
  if (standing.start) {
    PARAMO_ASSIGN_OR_RETURN(
        other, ScoreAliasVersion(job, standing.start->number, pattern,
                                 scorer.scored(), schema->positive_label));
  }
  return ListReferenceMetrics(own, other, scorer.scored().size(),
                              format.regression);
}

}  // namespace paramo
