// paramo-worker --predict: scores a file with a trained classifier.
#include <cerrno>
#include <cmath>
#include <cstdio>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "worker/data/example_files.h"
#include "worker/data/labelled_data.h"
#include "worker/model/classifier.h"
#include "worker/model/device/device_models.h"
#include "worker/replicated/checkpoint.h"
#include "worker/step/client_status.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/saved_tables.h"
#include "worker/worker.h"

namespace paramo {
namespace {

absl::StatusOr<FeatureScaler> FitScaler(const JobFile& job) {
  if (job.example_format.scaling != Scaling::kStandard) {
    return FeatureScaler(job.example_format);
  }
  const auto data = LoadLabelledData(
      {job.data_file, job.test_file, job.cache_dir}, job.example_format);
  if (data.ok()) return data->train->scaler();
  return Annotate(data.status(), "reading the training data for data.scaling");
}

absl::Status PrintPredictions(const WorkerOptions& options, FeatureModel& model,
                              DeviceGroup* devices, const RowSource& source) {
  PARAMO_ASSIGN_OR_RETURN(const FeatureScaler scaler, FitScaler(options.job));
  Batch batch;
  const auto flush = [&]() -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const auto scores,
                            ComputeScores(model, batch, source));
    if (devices != nullptr) PARAMO_RETURN_IF_ERROR(devices->status());
    for (const double score : scores) {
      std::printf("%.9g\n", 1 / (1 + std::exp(-score)));
    }
    batch = {};
    return std::fflush(stdout) == 0 && std::ferror(stdout) == 0
               ? absl::OkStatus()
               : ErrnoStatus(errno, "writing the predictions");
  };
  const auto add = [&](const Example& example,
                       const Position&) -> absl::Status {
    if (batch.size == kScanExamples) PARAMO_RETURN_IF_ERROR(flush());
    scaler.AppendScaled(example.features, batch.sparse);
    ++batch.size;
    return absl::OkStatus();
  };
  ExampleFormat format = options.job.example_format;
  format.needs_label = false;
  PARAMO_RETURN_IF_ERROR(ReadExamples(options.predict_file, format, add));
  if (batch.size > 0) return flush();
  return absl::InvalidArgumentError(options.predict_file +
                                    ": holds 0 examples");
}

}  // namespace

absl::Status RunPrediction(const WorkerOptions& options) {
  const JobFile& job = options.job;
  if (!job.classifier()) {
    return absl::InvalidArgumentError(
        "--predict supports the models logistic and deepfm, not " +
        job.model_kind);
  }
  PARAMO_ASSIGN_OR_RETURN(const auto devices,
                          DeviceGroup::Open(options.device, "f32"));
  const auto model = devices != nullptr
                         ? MakeDeviceFeatureModel(job.feature_model, *devices)
                         : MakeFeatureModel(job.feature_model);
  if (!options.load_file.empty()) {
    const auto source =
        LoadSavedTables(options.load_file, job, model->tables());
    if (!source.ok()) return Annotate(source.status(), options.load_file);
    const auto rows = [&](size_t table, std::vector<uint64_t> keys) {
      if (job.strategy == Strategy::kFederated &&
          !model->tables()[table].dense) {
        for (uint64_t& key : keys) key %= job.federated.buckets;
      }
      return (*source)(table, keys);
    };
    return PrintPredictions(options, *model, devices.get(), rows);
  }
  ConnectOptions connect;
  connect.addresses = absl::StrJoin(options.addresses, ",");
  connect.tls_dir = tls::DirectoryOf(options.tls);
  auto cluster = Cluster::Connect(connect);
  if (!cluster.ok()) return FromClient(cluster.status());
  PARAMO_RETURN_IF_ERROR(Checkpoint::CheckPublished(**cluster, job));
  ClusterTables tables;
  const absl::Status opened = tables.Open(**cluster, job, model->tables());
  if (!opened.ok()) return Annotate(opened, "--predict needs a trained model");
  return PrintPredictions(options, *model, devices.get(), tables.source());
}

}  // namespace paramo
