// The rows that a search reads or an index is built from.
#pragma once

#include <cstdint>
#include <span>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/base/ids.h"

namespace paramo {

// The rows do not change.
class SearchSource {
 public:
  // Shapes: keys [n]; values [n, dim]. Batches of 64 rows or more are fastest.
  using Visitor = absl::FunctionRef<void(std::span<const Key> keys,
                                         std::span<const float> values)>;

  virtual ~SearchSource() = default;

  virtual uint32_t dim() const = 0;
  // Includes hidden rows.
  virtual uint64_t size() const = 0;
  // Visits every row, in the same order at each call.
  virtual absl::Status VisitAll(Visitor visit) const = 0;
  // Visits those of `keys` that are stored, in any order.
  virtual absl::Status VisitKeys(std::span<const Key> keys,
                                 Visitor visit) const = 0;
  // Whether to ignore a row, such as one that a later version has replaced. It
  // is asked only about rows that could be among the best.
  virtual bool Hides(Key /*key*/) const { return false; }
};

}  // namespace paramo
