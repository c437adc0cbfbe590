// Sums dense gradients over a worker's batches and over all workers, while the
// backward pass is still running.
#pragma once

#include <cstddef>
#include <future>
#include <span>
#include <vector>

#include "common/base/mutex.h"
#include "paramo/collective.h"

namespace paramo {

// Tensors are grouped into buckets from the last to the first, the order in
// which backpropagation finishes them. One step is:
//
//   Clear, Add...  Start, (Add, Release)...  Finish
//
// Threads: one. From Start to Finish another thread uses the collective.
class GradientReducer {
 public:
  // `sizes` has the number of elements of each tensor.
  explicit GradientReducer(const std::vector<size_t>& sizes);

  void Clear();
  void Add(size_t tensor, float weight, std::span<const float> gradient);

  void Start(Collective& collective);
  // Declares that tensor `first` and all later ones get no further Add.
  void Release(size_t first);
  // Releases all tensors and waits. Errors: those of AllReduce.
  Status Finish();

  // Of all tensors in order. Valid after Finish has succeeded.
  std::span<float> sum() { return sum_; }

 private:
  Status ReduceBuckets(Collective& collective);

  std::vector<size_t> offsets_;  // of each tensor in sum_, then its size
  std::vector<float> sum_;

  Mutex mu_;
  CondVar changed_;
  size_t released_ ABSL_GUARDED_BY(mu_) = 0;

  std::future<Status> reducing_;
};

}  // namespace paramo
