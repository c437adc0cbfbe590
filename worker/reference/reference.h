// The same job in one process, without a cluster: what a distributed run is
// held against.
#pragma once

#include <cstddef>
#include <functional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/dataset.h"
#include "worker/job/job_file.h"
#include "worker/model/model.h"
#include "worker/model/sparse_model.h"
#include "worker/step/stored/model_state.h"

namespace paramo {

struct ReferenceEpoch {
  size_t epoch = 0;  // 1 = the first one is over
  double loss = 0;   // mean over the epoch's rounds
  Evaluation held_out;
};

struct ReferenceResult {
  Evaluation held_out;    // of the final weights
  double loss = 0;        // mean over the last epoch's rounds
  size_t epochs = 0;      // fewer than the job's if it stopped early
  size_t best_epoch = 0;  // that had the lowest held-out loss
  size_t rounds = 0;
  std::vector<std::vector<float>> weights;  // by tensor, or by table
  // Of a sparse model: the keys and optimizer state of those weights.
  std::vector<TableState> tables;
};

// Trains by the rounds of bsp, whatever the job's sync is. Rank r of `workers`
// reads data shards r, r + workers, ... in turn; round c holds the c-th batch
// of every rank that still has one. The round's gradient is the mean weighted
// by examples, summed in order of ranks with one fused multiply-add per term,
// as servers do it; so the weights of an undisturbed bsp run are the same to
// the last bit where the matrix products are.
//
// `on_epoch` is called whenever rank 0 has finished an epoch's data shards,
// and after the last round.
// Errors: those of the data sets; OUT_OF_RANGE when the loss is not finite.
// Threads: one; borrows everything.
absl::StatusOr<ReferenceResult> TrainReference(
    const JobFile& job, Model& model, const Dataset& train, const Dataset& test,
    const std::function<void(const ReferenceEpoch&)>& on_epoch);

// With kDiscard, a run computes its losses, and changes no row.
enum class Updates { kApply, kDiscard };

// The same for a sparse model; a round changes the rows that it touches. An
// async run, which has no rounds, is held against this too. It continues
// from the rows in `start`, if there are any.
absl::StatusOr<ReferenceResult> TrainSparseReference(
    const JobFile& job, SparseModel& model, const Dataset& train,
    const std::function<void(const ReferenceEpoch&)>& on_epoch,
    std::vector<TableState> start = {}, Updates updates = Updates::kApply);

}  // namespace paramo
