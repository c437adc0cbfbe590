#include "client/core/calls/call.h"

#include <algorithm>
#include <utility>

namespace paramo::client {
namespace {

// Of some 20 KiB each; those of large calls are not kept.
constexpr size_t kSpareCallsMax = 64;
constexpr size_t kSpareParcelsMax = 256;
constexpr size_t kSpareSlicesMax = 8192;

}  // namespace

std::shared_ptr<Call> CallPool::Take() {
  if (calls_.empty()) return std::make_shared<Call>();
  std::shared_ptr<Call> call = std::move(calls_.back());
  calls_.pop_back();
  return call;
}

void CallPool::Give(std::shared_ptr<Call> call) {
  if (call.use_count() > 1 || calls_.size() >= kSpareCallsMax ||
      call->parcels.capacity() > kSpareParcelsMax ||
      call->slices.capacity() > kSpareSlicesMax) {
    return;
  }
  Call fresh;
  const auto keep_memory = [](auto& from, auto& to) {
    from.clear();
    to = std::move(from);
  };
  keep_memory(call->parts, fresh.parts);
  keep_memory(call->parcels, fresh.parcels);
  keep_memory(call->slices, fresh.slices);
  keep_memory(call->progress, fresh.progress);
  *call = std::move(fresh);
  calls_.push_back(std::move(call));
}

const wire::PartReply* Progress::PartAt(size_t index) const {
  const auto found = std::ranges::find(parts, index, &wire::PartReply::index);
  return found == parts.end() ? nullptr : &*found;
}

wire::Outcome Progress::OutcomeAt(size_t index) const {
  const wire::PartReply* part = PartAt(index);
  if (part == nullptr) return static_cast<wire::Outcome>(answer.outcome);
  return part->code == 0 ? wire::Outcome::kDropped : wire::Outcome::kNone;
}

}  // namespace paramo::client
