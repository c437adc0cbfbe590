#include "worker/model/key_totals.h"

#include "common/base/status.h"
#include "worker/data/phase_progress.h"

namespace paramo {

absl::StatusOr<KeyTotals> CountKeyTotals(const Dataset& train) {
  KeyTotals totals;
  PhaseProgress progress("counting keys for model.l2");
  uint64_t examples = 0;
  PARAMO_RETURN_IF_ERROR(ForEachBatch(train, [&](const Batch& batch) {
    for (const uint64_t key : batch.sparse.keys) ++totals[key];
    examples += batch.size;
    return progress.Advance(examples, 1.0 * examples / train.examples());
  }));
  progress.Finish();
  return totals;
}

}  // namespace paramo
