// A batch, and what a step derives from the batch before it has parameters.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "paramo/key_plan.h"
#include "worker/data/dataset.h"
#include "worker/model/sparse_model.h"

namespace paramo {

struct StepInput {
  // Must be called once `keys` have their final order.
  void SetPlans(std::vector<std::optional<KeyPlan>> table_plans) {
    plans = std::move(table_plans);
    is_reordered.resize(plans.size());
    for (size_t t = 0; t < plans.size(); ++t) {
      is_reordered[t] =
          plans[t] && !std::ranges::equal(plans[t]->keys(), keys.parts[t].keys);
    }
  }

  // Returns the index in the table's plan of each of the model's keys. The
  // result is empty if both have the same order.
  std::span<const uint32_t> FindPlaces(size_t table) const {
    const std::optional<KeyPlan>& plan = plans[table];
    if (!plan || !is_reordered[table]) return {};
    return plan->inverse();
  }

  Batch batch;
  // Only sparse models use the other fields.
  SparseStep keys;
  std::vector<std::optional<KeyPlan>> plans;  // by table; none for a tensor
  std::vector<bool> is_reordered;             // by table, in its plan
  std::vector<KeyUses> uses;  // with model.l2, of the first table's keys
};

}  // namespace paramo
