// Pushes the rare rows of a step at the full learning rate, and only the
// frequent ones at a reduced rate (docs/adr/0035-rare-rows-keep-their-rate.md).
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "common/model/sparse_tables.h"
#include "paramo/tensor.h"
#include "worker/job/job_file.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/recent_keys.h"
#include "worker/step/sides.h"

namespace paramo {

// Owns the gradients of a model's sparse tables while they are pushed. Has
// sides, as StepWork has. Borrows `tables`. Threads: one.
class TwoRates {
 public:
  TwoRates(const JobFile& job, const std::vector<SparseTable>& tables);

  // Counts a step's keys, and copies the gradients of the tables that are not
  // dense. Call it once for each step.
  // Shapes: gradients[t] is [keys of table t, dim], in the order of `step`.
  void Split(const SparseStep& step, MutableRows gradients, int side);

  // Appends a part for each table that has such rows.
  void AddFrequentParts(const ClusterTables& cluster, int side,
                        std::vector<PushPart>& parts) const;
  void AddRareParts(const ClusterTables& cluster, int side,
                    std::vector<PushPart>& parts) const;

 private:
  struct Rows {
    std::vector<uint64_t> keys;
    std::vector<float> gradients;  // [keys, dim]

    void Select(std::span<const uint32_t> indices,
                std::span<const uint64_t> all_keys,
                std::span<const float> all_gradients, size_t dim);
  };
  using Sides = std::array<std::vector<Rows>, kSidesMax>;  // each by table

  static void AddParts(const ClusterTables& cluster,
                       const std::vector<Rows>& tables,
                       std::vector<PushPart>& parts);

  const std::vector<SparseTable>& tables_;
  const bool shares_keys_;          // all sparse tables have the same keys
  std::vector<RecentKeys> recent_;  // by table
  Sides frequent_;
  Sides rare_;
};

}  // namespace paramo
