// The gradient of model.l2, in one run and over several
// (docs/adr/0030-daily-runs.md).
#pragma once

#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/split/training_summary.h"
#include "worker/model/classifier.h"

namespace paramo {

// Adds the batch's part of the penalty to `gradients`. Requires data.l2 > 0.
// Shapes: as for SparseModel::Gradients; `stored` [keys of the weights], or
//         empty if `data` has the uses of all keys.
void AddPenalty(const ClassifierData& data,
                const std::vector<SparseTable>& tables, const Batch& batch,
                const SparseStep& step, std::span<const KeyUses> stored,
                ConstRows rows, MutableRows gradients);

// Returns the summary after a run that ends with `rows` and `evaluation`,
// without its keys.
// Errors: those of `rows`.
absl::StatusOr<TrainingSummary> ExtendSummary(const ClassifierData& data,
                                              const RowSource& rows,
                                              const Evaluation& evaluation);

// Returns those keys. Requires that `data` has the uses of all keys.
// Errors: those of `rows`.
absl::StatusOr<std::vector<TrainingSummary::Key>> ExtendSummaryKeys(
    const ClassifierData& data, const RowSource& rows);

}  // namespace paramo
