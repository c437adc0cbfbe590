// Collective operations among the ranks of a group. paramo/group.h provides
// them for host memory, and paramo/nccl.h for device memory.
#pragma once

#include <cstddef>
#include <cstdint>
#include <ranges>

#include "paramo/status.h"

namespace paramo {
inline namespace sdk {

// kF16 and kBf16 are for host memory only. Their sums overflow to infinity.
enum class ElementType : uint8_t { kF32, kF64, kI32, kI64, kU8, kF16, kBf16 };

// Integer sums wrap around. kMean requires a floating-point type.
enum class ReduceOp : uint8_t { kSum, kMean, kMin, kMax };

constexpr size_t ElementBytes(ElementType type) {
  if (type == ElementType::kU8) return 1;
  if (type == ElementType::kF16 || type == ElementType::kBf16) return 2;
  return type == ElementType::kF32 || type == ElementType::kI32 ? 4 : 8;
}

constexpr ElementType ElementTypeOf(const float*) { return ElementType::kF32; }
constexpr ElementType ElementTypeOf(const double*) { return ElementType::kF64; }
constexpr ElementType ElementTypeOf(const int32_t*) {
  return ElementType::kI32;
}
constexpr ElementType ElementTypeOf(const int64_t*) {
  return ElementType::kI64;
}
constexpr ElementType ElementTypeOf(const uint8_t*) { return ElementType::kU8; }

// Borrows `count` aligned elements in the backend's memory. Vectors, arrays and
// spans convert implicitly.
template <typename Void>
struct BasicElements {
  BasicElements(Void* first, size_t elements, ElementType element_type)
      : data(first), count(elements), type(element_type) {}
  template <std::ranges::contiguous_range Range>
  // NOLINTNEXTLINE(bugprone-forwarding-reference-overload): it is constrained
  BasicElements(Range&& range)
      : BasicElements(std::ranges::data(range), std::ranges::size(range),
                      ElementTypeOf(std::ranges::data(range))) {}
  template <typename Other>
  BasicElements(const BasicElements<Other>& other)
      : BasicElements(other.data, other.count, other.type) {}

  size_t bytes() const { return count * ElementBytes(type); }

  Void* data;
  size_t count;
  ElementType type;
};
using Elements = BasicElements<void>;
using ConstElements = BasicElements<const void>;

// All ranks make the same calls in the same order; Send and Receive involve
// only two ranks. A call blocks until this rank has its result. `output` may
// overlap `input`.
//
// Effects: a failed call leaves its output unchanged. When a rank fails, a call
//          may succeed on some of the other ranks and fail on the rest.
// Errors:  INVALID_ARGUMENT   bad arguments, or the ranks' calls differ; the
//                             message names the ranks. Later calls still work.
//          ABORTED            a rank failed, left or joined, or Abort was
//          called DEADLINE_EXCEEDED  a live rank did not make its call in time
//          After the last two, all calls fail until the group is re-formed.
// Threads: one call at a time; Abort from any thread.
class Collective {
 public:
  virtual ~Collective() = default;

  virtual uint32_t rank() const = 0;
  virtual uint32_t size() const = 0;

  // Reduces element by element. All ranks get the same bits.
  // Shapes: input [n]; output [n].
  virtual Status AllReduce(ConstElements input, Elements output,
                           ReduceOp op) = 0;

  // Gives rank r row r of the reduction.
  // Shapes: input [size, n]; output [n].
  virtual Status ReduceScatter(ConstElements input, Elements output,
                               ReduceOp op) = 0;

  // Shapes: input [n]; output [size, n], in rank order.
  virtual Status AllGather(ConstElements input, Elements output) = 0;

  // Overwrites `data` with that of rank `root`.
  virtual Status Broadcast(Elements data, uint32_t root) = 0;

  // Send blocks until `peer` calls Receive with the same count and type.
  virtual Status Send(ConstElements data, uint32_t peer) = 0;
  virtual Status Receive(Elements data, uint32_t peer) = 0;

  // Fails the call in progress and later calls with ABORTED, on all ranks.
  virtual void Abort() = 0;
};

}  // namespace sdk
}  // namespace paramo
