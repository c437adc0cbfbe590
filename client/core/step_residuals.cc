#include "client/core/step_residuals.h"

#include "client/core/error_feedback.h"

namespace paramo::client {

StepResiduals::~StepResiduals() {
  MutexLock lock(mu_);
  TakeBackUnused();
}

void StepResiduals::OnFinished(const Call& call) {
  MutexLock lock(mu_);
  uint32_t last_part = Parcel::kNoPart;
  for (size_t i = 0; i < call.parcels.size(); ++i) {
    const Parcel& parcel = call.parcels[i];
    const auto outcome =
        static_cast<wire::Outcome>(call.progress[i].answer.outcome);
    if (parcel.end_of_clock) {
      end_clock_ = call.clock;
      if (outcome == wire::Outcome::kDropped || call.examples == 0) {
        discarded_on_.insert(parcel.shard);
      }
    }
    if (outcome != wire::Outcome::kAccumulated ||
        parcel.part == Parcel::kNoPart ||
        call.parts[parcel.part].feedback == nullptr) {
      continue;
    }
    if (parcel.part != last_part) {
      accumulated_.push_back({call.clock, call.parts[parcel.part], {}});
    }
    last_part = parcel.part;
    accumulated_.back().parcels.push_back(parcel);
  }
  if (end_clock_.has_value()) TakeBackUnused();
}

void StepResiduals::TakeBackUnused() {
  for (const auto& [clock, part, parcels] : accumulated_) {
    const bool unended = !end_clock_.has_value() || clock < *end_clock_;
    for (const Parcel& parcel : parcels) {
      if (unended || discarded_on_.contains(parcel.shard)) {
        part.feedback->TakeBack(part, parcel, ErrorFeedback::Gradient::kKeep);
      }
    }
  }
  accumulated_.clear();
}

}  // namespace paramo::client
