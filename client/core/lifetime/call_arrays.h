// Makes a pending call independent of its caller's arrays. While a function
// changes a call, no other thread may be in those arrays.
#pragma once

#include <cstddef>
#include <memory>
#include <span>

#include "client/core/calls/call.h"
#include "paramo/input_span.h"

namespace paramo::client {

// Returns the owner of `given` if `used` lies within it. A program may have
// pointed a part at another array since it made the part.
template <typename T>
std::shared_ptr<const void> OwnerOf(std::span<const T> used,
                                    const InputSpan<T>& given) {
  const bool is_within = given.owner() != nullptr &&
                         used.data() >= given.data() &&
                         used.data() < given.data() + given.size();
  return is_within ? given.owner() : nullptr;
}

// The size of the arrays that the call reads and does not own.
size_t BorrowedInputBytes(const Call& call);
// Replaces those arrays with copies.
void CopyBorrowedInputs(Call& call);
// Directs the rows that the call pulls into memory that nobody reads.
void DiscardOutputs(Call& call);
// Frees the arrays that a finished call owns.
void FreeOwnedArrays(Call& call);

}  // namespace paramo::client
