// Sums dense gradients over a worker's batches and over all workers, while the
// backward pass is still running.
#pragma once

#include <cstddef>
#include <future>
#include <memory>
#include <span>
#include <vector>

#include "common/base/mutex.h"
#include "paramo/compression.h"
#include "worker/job/job_compress.h"

namespace paramo {

// Tensors are grouped into buckets from the last to the first, the order in
// which backpropagation finishes them. One step is:
//
//   Clear, Add...  Start, (Add, Release)...  Finish
//
// Threads: one. From Start to Finish another thread uses the collective.
class GradientReducer {
 public:
  GradientReducer(const std::vector<Tensor>& tensors,
                  const CompressSettings& compress);

  void Clear();
  void Add(size_t tensor, float weight, std::span<const float> gradient);

  void Start(Collective& collective, uint64_t step);
  // Declares that tensor `first` and all later ones get no further Add.
  void Release(size_t first);
  // Releases all tensors and waits. Errors: those of AllReduce.
  Status Finish();

  // Of all tensors in order. Valid after Finish has succeeded.
  std::span<float> sum() { return sum_; }

  // As CompressedAllReduce::StateAt. Not between Start and Finish.
  std::span<float> ResidualsAt(uint64_t step) {
    return buckets_[0].reducer->StateAt(step);
  }

 private:
  struct Bucket {
    size_t first;  // tensor
    std::span<float> sum;
    std::unique_ptr<CompressedAllReduce> reducer;
  };

  Status ReduceBuckets(Collective& collective, uint64_t step);

  std::vector<size_t> offsets_;  // of each tensor in sum_, then its size
  std::vector<float> sum_;
  std::vector<Bucket> buckets_;

  Mutex mu_;
  CondVar changed_;
  size_t released_ ABSL_GUARDED_BY(mu_) = 0;

  std::future<Status> reducing_;
};

}  // namespace paramo
