// Models whose parameters are rows of sparse tables, of which one batch needs a
// few: which rows, the loss, and the gradients of exactly those.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include <functional>
#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/types/span.h"
#include "common/model/gradient_listener.h"
#include "common/model/sparse_tables.h"
#include "worker/data/dataset.h"
#include "worker/data/formats/debgraph.h"
#include "worker/data/uses/key_uses.h"
#include "worker/model/evaluation.h"

namespace paramo {

// Threads: one at a time. Borrows the data it was made of.
class SparseModel {
 public:
  virtual ~SparseModel() = default;

  virtual const std::vector<SparseTable>& tables() const = 0;

  // Decides what the step of `batch` uses. A pure function of the batch.
  // `step` is reused: its vectors keep their memory.
  // Threads: any, also during Gradients and Evaluate. Uses no device.
  virtual void Prepare(const Batch& batch, SparseStep& step) const = 0;

  // Returns the new index of each of the step's keys in a table.
  using FindPlaces =
      absl::FunctionRef<absl::Span<const uint32_t>(size_t table)>;

  // Moves the keys of a prepared step to other places; only rounding changes.
  // Of tables that have the same keys, the widest decides the order of all.
  // Threads: as Prepare.
  virtual void Reorder(FindPlaces find_places, SparseStep& step) const = 0;

  // Mean loss over the batch, and its gradient for every row of the step.
  // Gradients are overwritten.
  virtual double Gradients(const Batch& batch, const SparseStep& step,
                           ConstRows rows, MutableRows gradients) = 0;

  // Gives the next Gradients the uses of the step's keys in the first table,
  // if the servers hold them. Borrows the span until then.
  virtual void SetKeyUses(absl::Span<const KeyUses>) {}

  // Scores the held-out data. Errors: those of `rows` and of the data.
  virtual absl::StatusOr<Evaluation> Evaluate(const TrainedRows& rows) = 0;

  // Evaluate's loss, without its messages. It is unknown for a model without a
  // held-out loss, or whose output is not a number. Errors: as Evaluate.
  virtual absl::StatusOr<HeldOutLoss> MeasureLoss(const TrainedRows& /*rows*/) {
    return HeldOutLoss();
  }

  // A model may ignore the listener; all gradients are final on return.
  virtual void SetGradientListener(GradientListener) {}
};

// Moves values[i] to the index places[i].
template <typename T>
void MoveToPlaces(absl::Span<const uint32_t> places, std::vector<T>& values) {
  const std::vector<T> before = values;
  for (size_t i = 0; i < before.size(); ++i) values[places[i]] = before[i];
}

// Predicts the edges of a graph. A node has a row as the source of edges and
// one as a target, in tables `source` and `target`, by its key; an edge's score
// is their dot product, its probability the sigmoid. (One row for both roles
// would say that A needs B as much as B needs A: on the Debian graph it ends
// at an AUC of 0.87 where two end at 0.92.)
//
// Every edge comes with `negatives` others from its source to targets drawn
// uniformly, other than the source and its training targets; the seed and the
// batch's number decide. Drawn by degree^0.75, as word2vec does, they teach
// that a popular package is an unlikely target, and the AUC against uniform
// non-edges ends at 0.72.
//
// The loss of an edge is the sum of the logistic losses of its 1 + `negatives`
// terms. Rows start uniform within +-0.05. Evaluate: the held-out edges
// against as many uniform non-edges of the same sources, drawn by the seed.
// Borrows `graph`.
// Source: Mikolov et al. 2013 (negative sampling).
std::unique_ptr<SparseModel> MakeLinkPrediction(const PackageGraph& graph,
                                                size_t dim, size_t negatives,
                                                uint64_t seed);

}  // namespace paramo
