// A worker process: everything behind paramo-worker's flags.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "common/tls/credentials_ptr.h"
#include "paramo/group.h"
#include "worker/compute/device_group.h"
#include "worker/job/job_file.h"
#include "worker/step/stored/cluster_model.h"
#include "worker/step/stored/job_claim.h"
#include "worker/step/trainer.h"

namespace paramo {

struct WorkerOptions {
  JobFile job;
  DeviceChoice device;
  tls::CredentialsPtr tls;
  GroupOptions network;                // where other workers reach this one
  std::vector<std::string> addresses;  // of the cluster
  std::vector<std::string> seeds;      // peers of strategy gossip
  bool reference = false;              // train alone, without a cluster
  std::string json_file;  // of the results, as JSON Lines; "-" = stdout
  std::string weights_file;    // of the final weights
  std::string trace_dir;       // for Trace::Open; empty: no trace
  std::string site;            // strategy federated; empty: the owner
  std::string predict_file;    // examples to score instead of training
  std::string model_prefix;    // of the tables to predict with
  std::string store;           // has the published version to predict with
  std::string model_version;   // a number or an alias; empty: production
  std::string id_column;       // to print beside the scores, or "none"
  std::string load_file;       // to predict with or to train from
  bool record_schema = false;  // instead of training
  double slow_factor = 1;      // for experiments: stretches every computation

  std::string ModelToPredict() const {
    return model_prefix.empty() ? job.table_prefix : model_prefix;
  }
  std::string VersionToPredict() const {
    return model_version.empty() ? "production" : model_version;
  }
};

// The exit status of a worker whose day has a version that was not promoted.
inline constexpr int kExitNotPromoted = 4;

// What the caller of RunWorker needs to know besides the status.
struct WorkerEnd {
  // The coordinator learns of a failure, as it does from the first join on.
  bool is_reported = false;
  bool is_refused = false;  // the status says why a day was not promoted
};

// Trains until the job is over, a person stops it, or `stop` becomes true; then
// leaves the job. With `release`, it does the whole day.
// Errors: INVALID_ARGUMENT     data that does not fit the job
//         CANCELLED            `stop` became true before the job was done
//         FAILED_PRECONDITION  the job is over, or has all its workers, or
//                              another job has its model
//         and what the data set and the cluster report.
absl::Status RunWorker(const WorkerOptions& options,
                       const std::atomic<bool>& stop, WorkerEnd& end);

// RunWorker for a job file with `release`.
absl::Status RunDay(const WorkerOptions& options, const std::atomic<bool>& stop,
                    WorkerEnd& end);

// The training of RunWorker, by strategy. `has_started` is as `is_reported`.
absl::Status RunDataParallel(const WorkerOptions& options,  // ps and the like
                             const std::atomic<bool>& stop, bool& has_started);
absl::Status RunFederated(const WorkerOptions& options,
                          const std::atomic<bool>& stop);
absl::Status RunGossip(const WorkerOptions& options,
                       const std::atomic<bool>& stop);
absl::Status RunParallel(const WorkerOptions& options,
                         const std::atomic<bool>& stop, bool& has_started);

// Connects to the cluster at `options.addresses`.
absl::StatusOr<std::unique_ptr<Cluster>> ConnectWorker(
    const WorkerOptions& options);

// As ConnectWorker, but it waits for a coordinator that is away, and so do the
// calls of the connection, until `stop` is set. `stop` outlives the connection.
absl::StatusOr<std::unique_ptr<Cluster>> ConnectTrainer(
    const WorkerOptions& options, const std::atomic<bool>& stop);

// Takes the claim. Creates the job unless it exists or continues a stopped one,
// and returns whether it did. `model` is null unless the job adopted one.
// From here on, a signal only asks the worker to stop.
absl::StatusOr<bool> CreateWorkerJob(Cluster& cluster, const Workload& work,
                                     const JobClaim& claim,
                                     const ClusterModel* model = nullptr);

// Joins the job and calls `train`, again whenever the membership is lost.
// `train` must end with LeaveJob. If `stop` is set before the job's first step,
// the last worker to leave deletes the job. Errors: as RunWorker.
absl::Status RunMemberships(
    Cluster& cluster, const Workload& work, const std::atomic<bool>& stop,
    const std::function<absl::StatusOr<Trainer::Ending>(Job&)>& train);

// Leaves with the reason that `ending` gives, and returns `ending`.
absl::StatusOr<Trainer::Ending> LeaveJob(
    Job& job, absl::StatusOr<Trainer::Ending> ending);

// Follows a successful RunMemberships. Calls `save`, which reads the cluster's
// tables, if this worker has yet to write its weights file.
// Errors: those of `save` and Checkpoint::CheckPublished.
absl::Status SaveIfRequested(Cluster& cluster, const WorkerOptions& options,
                             const std::function<absl::Status()>& save);

// Trains the same model in this process alone (worker/reference/reference.h)
// and prints a line per epoch.
absl::Status RunReference(const WorkerOptions& options);

// Follows a successful RunWorker on a cluster, and writes `options.json_file`.
absl::Status WriteClusterResult(const WorkerOptions& options);

struct DayResult {
  std::string day = {};
  uint64_t version = 0;  // the alias's, or else the day's; 0 if it has none
  bool is_promoted = false;
  std::string refusal = {};
  std::map<std::string, double> metrics = {};  // of this day only
};
// The same for a day.
absl::Status WriteDayResult(const WorkerOptions& options, const DayResult& day);

// Removes `json_file` if it has a worker's result, so that a run which fails
// leaves none.
void RemoveEarlierResult(const std::string& json_file);

// Prints a line with the score of each example. `options.job` may be empty.
// Errors: INVALID_ARGUMENT unless the model is logistic or deepfm; those of
//         CheckSameModel, the data, the weights file and the cluster.
absl::Status RunPrediction(const WorkerOptions& options);

// Refuses --site without strategy federated, and the flags it does not support.
absl::Status CheckFederatedFlags(const WorkerOptions& options);

// Fails if the weights cannot be written or an output would replace an input.
absl::Status CheckOutputPaths(const WorkerOptions& options,
                              const std::string& job_file);

}  // namespace paramo
