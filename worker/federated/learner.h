// Local training and evaluation of a FlatModel.
#pragma once

#include <atomic>
#include <cstdint>
#include <vector>

#include "common/base/mutex.h"
#include "worker/federated/flat_model.h"
#include "worker/step/workload.h"

namespace paramo {

// Borrows its arguments. Threads: any; the sites of a process take turns.
// Errors: those of the data and the device; CANCELLED once `stop` is true.
class Learner {
 public:
  Learner(Workload& work, const FlatModel& model, const std::atomic<bool>& stop)
      : work_(work), model_(model), stop_(stop) {}

  const Workload& work() const { return work_; }
  const FlatModel& model() const { return model_; }
  absl::Status CheckStop() const;

  // Runs SGD on `values`, with FedProx's pull towards their start if the job
  // sets local.proximal. Returns the last epoch's mean loss.
  absl::StatusOr<double> Train(const std::vector<uint32_t>& examples,
                               uint64_t round, size_t epochs,
                               std::vector<float>& values);

  // The workload's metric on at least one test example. An AUC is NaN unless
  // both classes occur.
  absl::StatusOr<double> Evaluate(const std::vector<uint32_t>& examples,
                                  const std::vector<float>& values);

 private:
  double DenseGradient(const Batch& batch, const std::vector<float>& values);
  double SparseGradient(const Batch& batch, const std::vector<float>& values);
  void Descend(float lr, std::vector<float>& values) const;
  absl::StatusOr<double> EvaluateSparse(const std::vector<uint32_t>& examples,
                                        const std::vector<float>& values) const;
  size_t RowOffset(size_t table, uint64_t key) const;
  std::vector<float> Gather(size_t table, const std::vector<uint64_t>& keys,
                            const std::vector<float>& values) const;

  Workload& work_;
  const FlatModel& model_;
  const std::atomic<bool>& stop_;

  Mutex mu_;  // held by Train and Evaluate, for the model and the members below
  std::vector<float> dense_gradient_;
  SparseStep step_;
  std::vector<std::vector<float>> row_gradients_;
};

}  // namespace paramo
