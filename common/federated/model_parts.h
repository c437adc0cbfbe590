// Says which values of a federation's model are parameters, statistics and
// constants. Sites and the aggregator share it.
#pragma once

#include <cstddef>
#include <vector>

#include "absl/status/statusor.h"

namespace paramo::v1 {
class FederationDefinition;
}

namespace paramo::federated {

// Invariant: base_size <= update_size <= size.
struct ModelParts {
  struct Range {
    size_t begin;
    size_t end;
  };

  // Errors: INVALID_ARGUMENT  the size, or parts that do not cover the model
  static absl::StatusOr<ModelParts> Parse(
      const v1::FederationDefinition& definition);

  size_t base_size = 0;    // without the extension
  size_t update_size = 0;  // only constants follow
  size_t size = 0;
  std::vector<Range> parameters;
  std::vector<Range> statistics;  // includes the variances
  std::vector<Range> variances;
  std::vector<Range> constants;
};

// Calls `visit` with each of the `values` that lies in one of the `ranges`.
template <typename T, typename Visit>
void ForEachIn(const std::vector<ModelParts::Range>& ranges,
               std::vector<T>& values, Visit visit) {
  for (const auto& [begin, end] : ranges) {
    for (size_t i = begin; i < end && i < values.size(); ++i) visit(values[i]);
  }
}

}  // namespace paramo::federated
