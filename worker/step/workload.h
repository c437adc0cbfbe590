// What a job file names, opened: data sets and model.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/feature_scaler.h"
#include "common/model/compute.h"
#include "worker/compute/device_group.h"
#include "worker/data/dataset.h"
#include "worker/data/formats/debgraph.h"
#include "worker/data/label_set.h"
#include "worker/data/shares/shared_data.h"
#include "worker/job/job_file.h"
#include "worker/model/key_totals.h"
#include "worker/model/model.h"
#include "worker/model/sparse_model.h"

namespace paramo {

// Either `model` or `sparse` is there.
struct Workload {
  JobFile job;
  std::unique_ptr<Dataset> train;
  const char* metric_name = nullptr;

  // Null on the CPU. Check the status before using a model's results.
  std::unique_ptr<DeviceGroup> devices;
  absl::Status device_status() const {
    return devices != nullptr ? devices->status() : absl::OkStatus();
  }

  // Dense models.
  std::unique_ptr<Compute> compute;
  std::unique_ptr<Model> model;  // borrows `compute`
  std::unique_ptr<Dataset> test;

  // Sparse models, which borrow `graph`, or `train` and `test`.
  uint64_t examples_fingerprint = 0;  // for classifiers
  uint64_t start_fingerprint = 0;     // of --load-weights
  HeldOutLoss start_loss;             // in a cluster, of AgreeOnStartLoss
  LabelNames labels;
  LabelTotals train_labels;
  SplitRule split = SplitRule::kOrder;
  RunFiles files;
  std::vector<std::pair<std::string, double>> bad_rows;  // by output key
  std::shared_ptr<FeatureScaler> scaler;                 // fitted on `train`
  // Only OpenWorkload fills this. On the heap, because `sparse` borrows it.
  std::unique_ptr<KeyTotals> totals = std::make_unique<KeyTotals>();
  std::unique_ptr<const PackageGraph> graph;
  std::unique_ptr<SparseModel> sparse;

  // Set if each worker reads only its share of the data.
  std::shared_ptr<SharedData> shares;
};

// Reads the job's data, and logs what it found. `adopt` may change the scaler
// before the keys are counted.
// Errors: of DeviceGroup::Open and the readers of the data;
//         INVALID_ARGUMENT when the model's layers do not fit the data, or all
//         training examples of a new model have one label.
absl::StatusOr<Workload> OpenWorkload(
    JobFile job, const DeviceChoice& device = {},
    const std::function<absl::Status(const Workload&)>& adopt = {});

// The same for a worker of a cluster. If the result has `shares`, it has no
// data sets and no model until SurveyWorkload succeeds.
absl::StatusOr<Workload> ListWorkload(JobFile job, const DeviceChoice& device);
absl::Status SurveyWorkload(Workload& work, const SurveyExchange& exchange);

// A file lists the uses of its keys, and a cluster stores them with its rows.
enum class SummaryKeys { kListed, kInRows };

// Returns the encoded summary of a classifier that ends with `rows`.
// Errors: those of `rows`.
absl::StatusOr<std::string> ComputeTrainingSummary(const Workload& work,
                                                   const RowSource& rows,
                                                   const Evaluation& evaluation,
                                                   SummaryKeys keys);

}  // namespace paramo
