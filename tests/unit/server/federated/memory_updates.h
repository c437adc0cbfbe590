// Updates in memory, with one coordinate in each slab.
#pragma once

#include <vector>

#include "server/federated/reducers/reducer.h"

namespace paramo::federated {

inline Updates InMemory(const std::vector<float>& matrix, size_t size) {
  return {matrix.size() / size, size, [=](const auto& visit) {
            for (size_t i = 0; i < size; ++i) {
              visit(Slab{i, 1, size, &matrix[i]});
            }
            return absl::OkStatus();
          }};
}

}  // namespace paramo::federated
