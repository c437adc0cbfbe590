// paramo-worker --predict: finds the trained model that scores a file.
#include <algorithm>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "client/loading/local_version.h"
#include "common/base/log.h"
#include "common/base/mutex.h"
#include "common/base/status.h"
#include "common/model/joined_rows.h"
#include "common/model/scorer.h"
#include "common/text/unicode.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/files/example_files.h"
#include "worker/data/labelled_data.h"
#include "worker/data/phase_progress.h"
#include "worker/job/job_columns.h"
#include "worker/print_scores.h"
#include "worker/replicated/checkpoint.h"
#include "worker/step/client_status.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/job_tables.h"
#include "worker/step/stored/saved_tables.h"
#include "worker/step/stored/schema_table.h"
#include "worker/worker.h"

namespace paramo {
namespace {

// A model of release 0.2.0 or earlier is described by its job file and data.
absl::StatusOr<ModelSchema> RebuildSchema(const JobFile& job) {
  if (job.text.empty()) {
    return absl::InvalidArgumentError(
        "found no schema of a logistic or deepfm model; if release 0.2.0 or "
        "earlier trained it, give its job file with --job");
  }
  ModelSchema schema = SchemaOf(job);
  PARAMO_RETURN_IF_ERROR(AssumeEarlierRelease(schema.format));
  if (schema.format.scaling != Scaling::kStandard) return schema;
  LogWarning(
      "the model has no schema, so the statistics for data.scaling are "
      "computed from %s, which must not have changed since training",
      job.data_file);
  schema.format.has_first_layout = true;
  const auto data =
      LoadLabelledData({job.data_file, job.test_file, job.cache_dir,
                        /*one_site=*/false, job.threads},
                       schema.format);
  if (!data.ok()) {
    return Annotate(data.status(),
                    "reading the training data for data.scaling");
  }
  schema.statistics = data->scaler->ComputeStatistics();
  return schema;
}

// A job file is optional. It must agree with the model, and then says how the
// file to score is written.
absl::StatusOr<ModelSchema> ChooseSchema(JobFile job,
                                         std::optional<ModelSchema> stored) {
  if (!stored.has_value()) return RebuildSchema(job);
  if (job.text.empty()) return *std::move(stored);
  PARAMO_RETURN_IF_ERROR(ExpandColumnPatterns(FieldNames(stored->format), job));
  if (!job.example_format.stated.scaling) {
    job.example_format.scaling = stored->format.scaling;
  }
  const absl::Status same = CheckSameModel(*stored, SchemaOf(job));
  if (!same.ok()) {
    return absl::FailedPreconditionError(
        absl::StrCat(same.message(), "; --predict also works without --job"));
  }
  job.example_format.key_version = stored->format.key_version;
  job.example_format.reading_version = stored->format.reading_version;
  stored->format = job.example_format;
  return *std::move(stored);
}

absl::Status PredictFromFile(const WorkerOptions& options) {
  const std::string& file = options.load_file;
  auto stored = LoadSavedSchema(file);
  const auto schema = stored.ok()
                          ? ChooseSchema(options.job, *std::move(stored))
                          : stored.status();
  const auto rows = schema.ok()
                        ? LoadSavedTables(file, *schema, options.job.threads)
                        : schema.status();
  if (!rows.ok()) return Annotate(rows.status(), file);
  return PrintScores(options, *schema, *rows);
}

absl::StatusOr<serving::LocalVersion> LoadVersion(
    const WorkerOptions& options) {
  Mutex mu;  // guards the next two
  PhaseProgress progress("loading the version", "blocks");
  uint64_t blocks = 0;
  const serving::LocalVersionOptions source = {
      .store = options.store,
      .model = options.ModelToPredict(),
      .reference = options.VersionToPredict(),
      .data_dir = options.job.cache_dir,
      .threads = options.job.threads.count(),
      .proceed = [&] {
        MutexLock lock(mu);
        return progress.Advance(++blocks);
      }};
  auto version = LoadLocalVersion(source);
  if (version.ok()) progress.Finish();
  return version;
}

absl::Status PredictFromVersion(const WorkerOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(const auto version, LoadVersion(options));
  LogInfo("predicting with version %d of %s", version.number,
          options.ModelToPredict());
  PARAMO_ASSIGN_OR_RETURN(const ModelSchema schema,
                          ChooseSchema(options.job, version.model->schema()));
  return PrintScores(options, schema, version.model->MakeRows(version.rows));
}

// Fails with the names of the models that can predict if no table has `name`
// as its prefix.
absl::Status CheckModelExists(Cluster& cluster, const std::string& name) {
  constexpr size_t kNamesShownMax = 20;
  const auto tables = cluster.ListTables();
  PARAMO_RETURN_IF_ERROR(FromClient(tables.status()));
  std::vector<std::string> models;
  for (const TableInfo& table : *tables) {
    if (table.spec.name.starts_with(name + ".")) return absl::OkStatus();
    absl::string_view model = table.spec.name;
    if (absl::ConsumeSuffix(&model, ".schema")) models.emplace_back(model);
  }
  std::ranges::sort(models);
  if (models.size() > kNamesShownMax) {
    models.resize(kNamesShownMax);
    models.emplace_back("...");
  }
  return absl::NotFoundError(absl::StrCat(
      "no model is named ", Printable(name),
      models.empty() ? "; the cluster has no logistic or deepfm model"
                     : "; the logistic and deepfm models are ",
      absl::StrJoin(models, ", ")));
}

absl::Status PredictFromCluster(const WorkerOptions& options) {
  JobFile job = options.job;
  job.table_prefix = options.ModelToPredict();
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectWorker(options));
  PARAMO_RETURN_IF_ERROR(CheckLoadsFinished(*cluster, job.table_prefix));
  PARAMO_ASSIGN_OR_RETURN(auto stored, FetchSchema(*cluster, job.table_prefix));
  if (!stored.has_value()) {
    PARAMO_RETURN_IF_ERROR(
        Annotate(CheckModelExists(*cluster, job.table_prefix),
                 "--predict needs a trained model"));
  }
  const auto schema = ChooseSchema(job, std::move(stored));
  if (!schema.ok()) {
    return Annotate(schema.status(), "tables " + job.table_prefix + ".*");
  }
  job.model_kind = schema->model.kind->name;
  PARAMO_RETURN_IF_ERROR(Checkpoint::CheckPublished(*cluster, job));
  ClusterTables tables;
  const absl::Status opened =
      tables.Open(*cluster, job, schema->model.StoredTables());
  if (!opened.ok()) return Annotate(opened, "--predict needs a trained model");
  const FeatureModelOptions& model = schema->model;
  return PrintScores(options, *schema,
                     model.is_joined
                         ? SplitTrainedRows(tables.rows(), model.Tables())
                         : tables.rows());
}

}  // namespace

absl::Status RunPrediction(const WorkerOptions& options) {
  if (!options.job.text.empty() && !options.job.classifier()) {
    return absl::InvalidArgumentError(
        "--predict supports the models logistic and deepfm, not " +
        options.job.model_kind);
  }
  PARAMO_RETURN_IF_ERROR(
      Annotate(CheckNoLakeTable(options.predict_file), "--predict"));
  if (options.store.empty() && options.load_file.empty()) {
    return PredictFromCluster(options);
  }
  // Loading the model may take minutes.
  PARAMO_RETURN_IF_ERROR(FindDataFiles(options.predict_file).status());
  return options.store.empty() ? PredictFromFile(options)
                               : PredictFromVersion(options);
}

}  // namespace paramo
