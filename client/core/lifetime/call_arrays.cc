#include "client/core/lifetime/call_arrays.h"

#include <utility>
#include <vector>

namespace paramo::client {
namespace {

template <typename T>
void CopyUnlessOwned(std::span<const T>& array,
                     std::shared_ptr<const void>& owner) {
  if (owner != nullptr || array.empty()) return;
  auto copy = std::make_shared<std::vector<T>>(array.begin(), array.end());
  array = *copy;
  owner = std::move(copy);
}

template <typename T>
void CopyUnlessOwned(InputSpan<T>& array) {
  if (array.owner() != nullptr || array.empty()) return;
  array = std::vector<T>(array.begin(), array.end());
}

}  // namespace

size_t BorrowedInputBytes(const Call& call) {
  size_t bytes = 0;
  const auto add = [&bytes](const auto& array, const auto& owner) {
    if (owner == nullptr) bytes += array.size_bytes();
  };
  for (const Part& part : call.parts) {
    add(part.keys, part.keys_owner);
    add(part.grads, part.grads_owner);
    add(part.pulled, part.pulled_owner);
    add(part.assigned.slots, part.assigned.slots.owner());
    add(part.assigned.counters, part.assigned.counters.owner());
  }
  return bytes;
}

void CopyBorrowedInputs(Call& call) {
  for (Part& part : call.parts) {
    CopyUnlessOwned(part.keys, part.keys_owner);
    CopyUnlessOwned(part.grads, part.grads_owner);
    CopyUnlessOwned(part.pulled, part.pulled_owner);
    CopyUnlessOwned(part.assigned.slots);
    CopyUnlessOwned(part.assigned.counters);
  }
}

void DiscardOutputs(Call& call) {
  for (Part& part : call.parts) {
    if (!part.is_pull || part.rows_owner != nullptr) continue;
    auto unread = std::make_shared<RowBatch>();
    unread->values.resize(part.rows.size());
    unread->slots.resize(part.slots.size());
    unread->counters.resize(part.counters.size());
    part.rows = unread->values;
    part.slots = unread->slots;
    part.counters = unread->counters;
    part.rows_owner = std::move(unread);
  }
}

void FreeOwnedArrays(Call& call) {
  for (Part& part : call.parts) {
    part.keys_owner.reset();
    part.grads_owner.reset();
    part.pulled_owner.reset();
    part.rows_owner.reset();
  }
}

}  // namespace paramo::client
