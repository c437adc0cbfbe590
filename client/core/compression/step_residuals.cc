#include "client/core/compression/step_residuals.h"

#include <map>

#include "client/core/compression/error_feedback.h"

namespace paramo::client {

StepResiduals::~StepResiduals() {
  MutexLock lock(mu_);
  TakeBackUnused();
}

void StepResiduals::OnFinished(const Call& call) {
  MutexLock lock(mu_);
  std::map<uint32_t, size_t> entry_of_part;
  for (size_t i = 0; i < call.parcels.size(); ++i) {
    const Parcel& parcel = call.parcels[i];
    const Progress& progress = call.progress[i];
    if (parcel.end_of_clock) {
      end_clock_ = call.clock;
      if (static_cast<wire::Outcome>(progress.answer.outcome) ==
              wire::Outcome::kDropped ||
          call.examples == 0) {
        discarded_on_.insert(parcel.shard);
      }
    }
    const std::span<const Slice> slices = call.SlicesOf(parcel);
    for (size_t s = 0; s < slices.size(); ++s) {
      const uint32_t part = slices[s].part;
      if (progress.OutcomeAt(s) != wire::Outcome::kAccumulated ||
          part == Slice::kNoPart || call.parts[part].feedback == nullptr) {
        continue;
      }
      const auto [entry, is_new] =
          entry_of_part.try_emplace(part, accumulated_.size());
      if (is_new) accumulated_.push_back({call.clock, call.parts[part], {}});
      accumulated_[entry->second].slices.emplace_back(parcel.shard, slices[s]);
    }
  }
  if (end_clock_.has_value()) TakeBackUnused();
}

void StepResiduals::TakeBackUnused() {
  for (const auto& [clock, part, slices] : accumulated_) {
    const bool unended = !end_clock_.has_value() || clock < *end_clock_;
    for (const auto& [shard, slice] : slices) {
      if (unended || discarded_on_.contains(shard)) {
        part.feedback->TakeBack(part, slice, ErrorFeedback::Gradient::kKeep);
      }
    }
  }
  accumulated_.clear();
}

}  // namespace paramo::client
