// Describes one rank's call. Ranks exchange these before any data, so that all
// of them reject a mismatch with the same error.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <type_traits>

#include "absl/status/status.h"
#include "paramo/collective.h"

namespace paramo::collective {

// Sent as it is, little-endian. A peer's fields may hold any value.
struct Operation {
  enum class Kind : uint8_t {
    kAllReduce,
    kReduceScatter,
    kAllGather,
    kBroadcast,
    kSend,
    kReceive
  };

  static Operation Of(Kind kind, ConstElements input, ConstElements output,
                      ReduceOp op = ReduceOp::kSum, uint32_t rank = 0) {
    return {kind, input.type, output.type, op, rank, input.count, output.count};
  }
  bool operator==(const Operation&) const = default;

  Kind kind;
  ElementType input_type;
  ElementType output_type;
  ReduceOp op;
  uint32_t rank;  // the root of a broadcast, or the peer of a send or receive
  uint64_t input_count;
  uint64_t output_count;
};
static_assert(std::has_unique_object_representations_v<Operation>);

// For example "all_reduce(float32[10], sum)".
std::string Describe(const Operation& call);

// Checks one call by itself. Errors: INVALID_ARGUMENT
absl::Status CheckArguments(const Operation& call, size_t ranks);

// Checks the calls of all ranks, in rank order.
// Errors: INVALID_ARGUMENT, naming the ranks and their calls
absl::Status CheckCollective(std::span<const Operation> calls);

// The same for this rank's send or receive and its peer's.
absl::Status CheckPair(uint32_t rank, const Operation& own,
                       const Operation& peer);

}  // namespace paramo::collective
