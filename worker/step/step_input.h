// A batch, and what a step derives from the batch before it has parameters.
#pragma once

#include <optional>
#include <vector>

#include "paramo/key_plan.h"
#include "worker/data/dataset.h"
#include "worker/model/sparse_model.h"

namespace paramo {

struct StepInput {
  Batch batch;
  // Only sparse models use the other fields.
  SparseStep keys;
  std::vector<std::optional<KeyPlan>> plans;  // by table; none for a tensor
  std::vector<KeyUses> uses;  // with model.l2, of the first table's keys
};

}  // namespace paramo
