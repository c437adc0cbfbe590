// The uses of a step's keys, which it pulls along with their rows.
#pragma once

#include <utility>
#include <vector>

#include "paramo/cluster.h"
#include "paramo/key_plan.h"
#include "worker/step/step_input.h"

namespace paramo {

// Has two sides, as StepWork has. Threads: Prepare from any; otherwise one.
class PulledUses {
 public:
  // `table` is the result of KeyHistory::Freeze. Without `has_earlier`, the
  // uses by earlier runs are 0.
  PulledUses(Table table, bool has_earlier)
      : table_(std::move(table)), has_earlier_(has_earlier) {}

  // Appends a plan to those of the model's tables.
  void Prepare(StepInput& input) const;
  void AddParts(const StepInput& input, int side, std::vector<PullPart>& parts);

  // Returns what was pulled, in the model's order. Valid until the next call.
  const std::vector<KeyUses>& Collect(const StepInput& input, int side);

 private:
  const Table table_;
  const bool has_earlier_;
  std::vector<float> rows_[2];  // of table_
  std::vector<float> tags_[2];  // of the weights
  std::vector<KeyUses> collected_;
};

}  // namespace paramo
