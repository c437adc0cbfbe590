// What the training loop does in a step, whatever the model: dense models pull
// and push whole tensors, sparse ones the rows that the batch needs.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/step/sides.h"
#include "worker/step/step_input.h"
#include "worker/step/workload.h"

namespace paramo {

// Owns what pulls write and pushes read. Both may go on after a failure, so it
// must outlive the Cluster that it is opened on.
//
// Steps take the sides in turn. While a step is computed on one side, the other
// sides hold the pushes of earlier steps and the pulls of later steps:
//
//   Prepare(input)                -> pull PullParts(input, side)
//   Gradients(input, clock, side) -> push PushParts(input, side)
//
// A request needs only its side, and may outlive its input.
//
// Threads: Prepare from any; the other methods from one at a time.
class StepWork {
 public:
  virtual ~StepWork() = default;

  // Creates the job's tables, or opens them. Once, before all else.
  // Errors: of Cluster::CreateTable.
  virtual absl::Status Open(Cluster& cluster) = 0;

  // Prepares model.l2 together with the other members of `job`. Call it in each
  // membership, before the first step. Errors: those of StartUses.
  virtual absl::Status Start(Job& /*job*/, const std::atomic<bool>& /*stop*/) {
    return absl::OkStatus();
  }

  // Whether a step pulls the same whatever its batch is, so that the pull can
  // be made before the batch is there.
  virtual bool is_dense() const = 0;

  // Finds and routes the keys of input.batch. Errors: those of StepUses.
  virtual absl::Status Prepare(StepInput& /*input*/) const {
    return absl::OkStatus();
  }
  virtual std::vector<PullPart> PullParts(const StepInput& input, int side) = 0;
  // Starts to copy the batch to the GPUs, which can overlap with the pull.
  virtual void Upload(const StepInput& /*input*/) {}
  // Mean loss of the batch, with what was pulled for step `clock`. Where models
  // are averaged these are several steps on a copy of it.
  virtual double Gradients(const StepInput& input, uint64_t clock,
                           int side) = 0;
  // In a job with rounds, it may also be called before Gradients, which fills
  // the parts.
  virtual std::vector<PushPart> PushParts(const StepInput& input, int side) = 0;

  // Call this when all steps of all workers are applied, before any evaluation.
  virtual void EndTraining() {}

  // The tensors of the whole parts, in their order. Valid after Open.
  virtual std::vector<Tensor> tensors() const { return {}; }
  // Gradients may call the listener, on its own thread, once the gradients of
  // tensor `first` and all later ones are final in PushParts.
  virtual void set_gradient_listener(std::function<void(size_t first)>) {}

  // Makes `side` count as pulled last, although later pulls have started.
  virtual void SelectForEvaluation(int /*side*/) {}
  // The job's metric on held-out data. Dense models take the parameters pulled
  // last; sparse ones fetch all rows.
  // Errors: of the data set, of the cluster.
  virtual absl::StatusOr<double> Evaluate() = 0;
  // The same for a copy of the tables under `prefix`; logistic and deepfm only.
  virtual absl::StatusOr<double> EvaluateCopy(const std::string& /*prefix*/) {
    return absl::UnimplementedError("this model cannot evaluate a copy");
  }
  // Of the last Evaluate; logistic and deepfm only.
  virtual double held_out_loss() const { return 0; }

  // Of the last Evaluate and Conclude, by output key; logistic and deepfm only.
  virtual std::vector<std::pair<const char*, double>> figures() const {
    return {};
  }

  // Follows the last Evaluate of a job, and stores what the next job needs.
  virtual absl::Status Conclude() { return absl::OkStatus(); }
  // Writes the parameters that Evaluate has just used.
  virtual absl::Status Save(const std::string& file) = 0;
};

// For either kind. Borrows `work`.
std::unique_ptr<StepWork> MakeStepWork(Workload& work);
std::unique_ptr<StepWork> MakeDenseWork(Workload& work);
std::unique_ptr<StepWork> MakeSparseWork(Workload& work);

}  // namespace paramo
