#include "worker/step/workload.h"

#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/features/time_columns.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/formats/idx_dataset.h"
#include "worker/data/indexed_dataset.h"
#include "worker/data/labelled_data.h"
#include "worker/data/shares/partition.h"
#include "worker/model/classifier.h"
#include "worker/model/device/device_models.h"
#include "worker/model/joined_model.h"
#include "worker/model/penalty.h"

namespace paramo {
namespace {

// Draws of a model (negatives) are not those of its tables' first rows.
constexpr uint64_t kDrawSeed = 0x6e65676174697665;  // "negative"

// Whether the files hold only one site's data, whose statistics others lack.
bool IsOneSite(const JobFile& job) {
  return job.strategy == Strategy::kFederated &&
         job.federated.simulation.partition.empty();
}

absl::Status OpenIdx(Workload& work) {
  const JobFile& job = work.job;
  PARAMO_ASSIGN_OR_RETURN(
      IdxData data,
      OpenIdxData(job.data_dir, job.layers.back(), !IsOneSite(job)));
  work.train = std::move(data.train);
  work.test = std::move(data.test);
  if (work.train->features() != job.layers.front()) {
    return absl::InvalidArgumentError(absl::StrCat(
        "model.layers of the job file starts with ", job.layers.front(),
        ", but an example of ", job.data_dir, " has ", work.train->features(),
        " features; make the two equal"));
  }
  work.compute = MakeCpuCompute(job.threads);
  work.model = work.devices != nullptr
                   ? MakeDeviceMlp(job.layers, *work.devices)
                   : MakeMlp(job.layers, *work.compute);
  work.metric_name = "test_accuracy";
  return absl::OkStatus();
}

std::optional<Taper> TaperOf(const Workload& work) {
  if (!work.job.tapers) return std::nullopt;
  return Taper(work.job.Plan(work.train->examples()), work.job.replicas());
}

ClassifierData ClassifierDataOf(const Workload& work) {
  const JobFile& job = work.job;
  std::vector<uint64_t> seeds(job.feature_model.Tables().size());
  for (size_t t = 0; t < seeds.size(); ++t) seeds[t] = job.TensorSeed(t);
  return {.train = *work.train,
          .held_out = *work.test,
          .format = job.example_format,
          .scaler = work.scaler.get(),
          .l2 = job.l2,
          .test_file = !job.test_file.empty(),
          .files = work.files,
          .seeds = std::move(seeds),
          .totals = work.totals.get(),
          .mean_label = work.train_labels.mean,
          .cache_dir = job.cache_dir,
          .taper = TaperOf(work)};
}

// Only a date fades on later days (time_columns.h). A time that is written as a
// plain number would outgrow the statistics of a model's first day.
absl::Status CheckNoTimeAsNumber(const ScalingStatistics& statistics,
                                 const ExampleFormat& format) {
  for (const std::string& name : format.numeric) {
    const uint64_t key = ColumnKey(name, format.key_version);
    const auto found = statistics.features.find(key);
    if (found == statistics.features.end() ||
        IsTimeColumn(statistics.columns, key)) {
      continue;
    }
    // 10^9 seconds since 1970 are in 2001, and a 50th of them is about a year.
    const auto [mean, deviation] = found->second;
    if (mean <= 1e9 || deviation >= mean / 50) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "column ", Quoted(name),
        " may be a time since 1970, which would outgrow the first day's "
        "scaling. Remove it from data.numeric, or write it as a date (in "
        "Parquet, of type timestamp). If it is no time, set `data.scaling: "
        "standard`"));
  }
  return absl::OkStatus();
}

absl::Status AddClassifier(LabelledData data, Workload& work) {
  const JobFile& job = work.job;
  if (job.release.is_set() && !job.test_file.empty() &&
      data.held_out->examples() == 0) {
    return absl::InvalidArgumentError(
        "no row of data.test_file is known to be untrained, so the gate could "
        "not judge this day; name a test file with other rows");
  }
  work.train = std::move(data.train);
  work.test = std::move(data.held_out);
  work.examples_fingerprint = data.fingerprint;
  work.labels = data.labels;
  work.train_labels = data.train_labels;
  if (const auto& earlier = job.example_format.earlier) {
    // The data of one day may lack a class.
    LabelNames& labels = work.labels;
    if (labels.positive.empty()) labels.positive = earlier->labels.positive;
    if (labels.negative.empty()) labels.negative = earlier->labels.negative;
  }
  work.split = data.split;
  work.files = std::move(data.files);
  work.bad_rows = data.bad_rows.ListFigures(job.example_format.max_bad_rows);
  work.scaler = data.scaler;
  // For a trained model, AdoptStatistics warns, and includes the earlier runs.
  if (job.example_format.earlier == nullptr) {
    const ScalingStatistics statistics = work.scaler->ComputeStatistics();
    WarnOfNullWords(statistics.columns, job.example_format);
    if (job.release.is_set() && !job.example_format.stated.scaling) {
      PARAMO_RETURN_IF_ERROR(
          CheckNoTimeAsNumber(statistics, job.example_format));
    }
  }
  work.sparse = MakeClassifier(
      work.devices != nullptr
          ? MakeDeviceFeatureModel(job.feature_model, *work.devices)
          : MakeFeatureModel(job.feature_model, job.threads),
      ClassifierDataOf(work));
  if (job.feature_model.is_joined) {
    work.sparse = MakeJoinedModel(std::move(work.sparse));
  }
  if (job.example_format.regression) work.metric_name = "held_out_rmse";
  // Sites would standardize a regression's label differently.
  if (job.strategy == Strategy::kFederated) work.scaler->Keep({});
  return absl::OkStatus();
}

absl::Status OpenClassifier(Workload& work) {
  const JobFile& job = work.job;
  const DataPaths paths = {job.data_file, job.test_file, job.cache_dir,
                           IsOneSite(job), job.threads};
  PARAMO_RETURN_IF_ERROR(Annotate(CheckNoLakeTable(paths.file), "data.file"));
  PARAMO_RETURN_IF_ERROR(
      Annotate(CheckNoLakeTable(paths.test_file), "data.test_file"));
  WarnOfAbsentColumns(paths.file, job.example_format);
  WarnOfAbsentColumns(paths.test_file, job.example_format);
  if (job.partition == Partition::kBlocks &&
      job.strategy != Strategy::kFederated) {
    PARAMO_ASSIGN_OR_RETURN(
        auto layout, DivideIntoShares(paths, job.example_format, job.workers));
    if (layout.has_value()) {
      work.shares = std::make_shared<SharedData>(*std::move(layout), paths,
                                                 job.example_format);
      return absl::OkStatus();
    }
  }
  PARAMO_ASSIGN_OR_RETURN(LabelledData data,
                          LoadLabelledData(paths, job.example_format));
  return AddClassifier(std::move(data), work);
}

absl::Status OpenGraph(Workload& work) {
  const JobFile& job = work.job;
  PARAMO_ASSIGN_OR_RETURN(PackageGraph graph, ReadPackageGraph(job.data_file));
  LogInfo("%d packages, %d edges, %d held out", graph.names.size(),
          graph.train.size(), graph.held_out.size());
  work.train = MakeIndexedDataset(std::vector<uint8_t>(graph.train.size()),
                                  /*classes=*/1);
  work.graph = std::make_unique<const PackageGraph>(std::move(graph));
  work.sparse =
      work.devices != nullptr
          ? MakeDeviceLinkPrediction(*work.graph, job.dim, job.negatives,
                                     job.seed ^ kDrawSeed, *work.devices)
          : MakeLinkPrediction(*work.graph, job.dim, job.negatives,
                               job.seed ^ kDrawSeed);
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<Workload> OpenWorkload(
    JobFile job, const DeviceChoice& device,
    const std::function<absl::Status(const Workload&)>& adopt) {
  PARAMO_ASSIGN_OR_RETURN(Workload work, ListWorkload(std::move(job), device));
  if (work.shares != nullptr) {
    PARAMO_RETURN_IF_ERROR(
        SurveyWorkload(work, LocalExchange(work.job.workers)));
  }
  if (adopt) PARAMO_RETURN_IF_ERROR(adopt(work));
  if (work.job.l2 > 0) {
    PARAMO_ASSIGN_OR_RETURN(*work.totals, CountKeyTotals(*work.train));
  }
  return work;
}

absl::Status SurveyWorkload(Workload& work, const SurveyExchange& exchange) {
  PARAMO_ASSIGN_OR_RETURN(LabelledData data, work.shares->Survey(exchange));
  return AddClassifier(std::move(data), work);
}

absl::StatusOr<Workload> ListWorkload(JobFile job, const DeviceChoice& device) {
  Workload work;
  // Local steps use their gradients on this worker, so those are not rounded.
  const bool pushed = job.averaging.local_steps == 1;
  PARAMO_ASSIGN_OR_RETURN(
      work.devices, DeviceGroup::Open(device, pushed ? job.push_codec : "f32"));
  work.job = std::move(job);
  work.metric_name = "held_out_auc";
  if (work.job.classifier()) {
    PARAMO_RETURN_IF_ERROR(OpenClassifier(work));
  } else if (work.job.data_format == "debgraph") {
    PARAMO_RETURN_IF_ERROR(OpenGraph(work));
  } else {
    PARAMO_RETURN_IF_ERROR(OpenIdx(work));
  }
  if (work.job.dense() && work.train->classes() > 1) {
    PARAMO_ASSIGN_OR_RETURN(const std::vector<int32_t> labels,
                            LabelsOf(*work.train));
    LogInfo("training data: %s", LabelHistogram(labels));
  }
  return work;
}

absl::StatusOr<std::string> ComputeTrainingSummary(const Workload& work,
                                                   const RowSource& rows,
                                                   const Evaluation& evaluation,
                                                   SummaryKeys keys) {
  if (work.split == SplitRule::kOrder) return "";
  PARAMO_ASSIGN_OR_RETURN(
      TrainingSummary summary,
      ExtendSummary(ClassifierDataOf(work), rows, evaluation));
  if (keys == SummaryKeys::kListed) {
    PARAMO_ASSIGN_OR_RETURN(summary.keys,
                            ExtendSummaryKeys(ClassifierDataOf(work), rows));
  }
  return EncodeTrainingSummary(summary);
}

}  // namespace paramo
