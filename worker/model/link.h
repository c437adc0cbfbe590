// The part of link prediction (MakeLinkPrediction) that all devices share.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "common/base/random.h"
#include "worker/model/sparse_model.h"

namespace paramo {

// Defines the tables, samples negatives and evaluates. Borrows the graph.
class LinkModel : public SparseModel {
 public:
  LinkModel(const PackageGraph& graph, size_t dim, size_t negatives,
            uint64_t seed);

  const std::vector<SparseTable>& tables() const final { return tables_; }
  // step.terms: for each edge the place of its source among the source rows,
  // then those of its target and its negatives among the target rows.
  void Prepare(const Batch& batch, SparseStep& step) const final;
  void Reorder(FindPlaces find_places, SparseStep& step) const final;
  absl::StatusOr<Evaluation> Evaluate(const TrainedRows& trained) final;

 protected:
  enum : size_t { kSource = 0, kTarget = 1 };

  const size_t dim_;
  const size_t negatives_;

 private:
  uint32_t DrawNonTarget(BitGen& random, uint32_t source,
                         bool held_out_too) const;

  const PackageGraph& graph_;
  const uint64_t seed_;
  const std::vector<SparseTable> tables_;
};

}  // namespace paramo
