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
  absl::StatusOr<Evaluation> Evaluate(const TrainedRows& trained) final;

 protected:
  enum : size_t { kSource = 0, kTarget = 1 };

  // Sets the row numbers of the batch's sources [edges] and of its targets
  // [edges, 1 + negatives], each edge's true target first.
  void Sample(const Batch& batch, std::vector<uint64_t>& sources,
              std::vector<uint64_t>& targets) const;
  // Sets the keys of the step's rows.
  void SetKeys(SparseStep& step) const;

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
