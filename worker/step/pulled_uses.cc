#include "worker/step/pulled_uses.h"

#include <span>

#include "common/model/feature_model.h"
#include "worker/step/stored/key_history.h"

namespace paramo {

void PulledUses::Prepare(StepInput& input) const {
  input.plans.emplace_back(std::in_place, table_,
                           input.keys.parts[kWeightTable].keys);
}

// The earlier uses come from the tags, so that a deletion ends them at once.
void PulledUses::AddParts(const StepInput& input, int side,
                          std::vector<PullPart>& parts) {
  const size_t keys = input.keys.parts[kWeightTable].keys.size();
  if (keys == 0) return;
  rows_[side].resize(keys * kUsesColumns);
  tags_[side].resize(keys);
  parts.emplace_back(*input.plans.back(), rows_[side]);
  if (has_earlier_) {
    parts.emplace_back(*input.plans[kWeightTable], tags_[side]).AsTags();
  }
}

const std::vector<KeyUses>& PulledUses::Collect(const StepInput& input,
                                                int side) {
  const std::span<const uint32_t> in_rows = input.plans.back()->inverse();
  const std::span<const uint32_t> in_tags =
      input.plans[kWeightTable]->inverse();
  collected_.resize(in_rows.size());
  for (size_t k = 0; k < in_rows.size(); ++k) {
    const float* row = &rows_[side][in_rows[k] * kUsesColumns];
    collected_[k] = {row[kUsesNow], tags_[side][in_tags[k]], row[kStartWeight]};
  }
  return collected_;
}

}  // namespace paramo
