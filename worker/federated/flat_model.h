// Lays a built-in model out as one array: the shared tensors by name, then the
// local ones. A classifier's sparse tables become matrices of model.buckets
// rows, because a site must not reveal which keys it has.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/model/model_schema.h"
#include "worker/job/job_file.h"
#include "worker/model/model.h"

namespace paramo {

struct FlatModel {
  // Needs no data.
  // Errors: INVALID_ARGUMENT  an unknown local tensor, or too many parameters
  static absl::StatusOr<FlatModel> Make(const JobFile& job);

  // Returns the version of the key function that a federation with this
  // `layout` was created with.
  static int KeyVersionOf(const std::string& layout);

  // One span per tensor, in the model's own order.
  template <typename T>
  std::vector<std::span<T>> Split(T* values) const {
    std::vector<std::span<T>> spans(tensors.size());
    for (size_t t = 0; t < spans.size(); ++t) {
      spans[t] = {values + offsets[t], tensors[t].elements()};
    }
    return spans;
  }

  // Writes a file as SaveWeights or SaveRows would. If `values` holds
  // only the shared tensors, so does the file.
  absl::Status Save(const std::string& file,
                    const std::vector<float>& values) const;

  bool sparse = false;
  ModelSchema schema;  // if sparse
  std::vector<TensorInfo> tensors;
  std::vector<size_t> offsets;
  std::vector<float> initial;
  size_t shared = 0;   // values
  std::string layout;  // of the shared tensors, as the Python client writes it
};

}  // namespace paramo
