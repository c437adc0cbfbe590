#include "worker/replicated/gradient_reducer.h"

#include <algorithm>
#include <cmath>

#include "common/base/fault_point.h"

namespace paramo {
namespace {

// 128 KiB. A smaller bucket costs more in latency than its overlap saves.
constexpr size_t kBucketFloatsMin = 32 << 10;

}  // namespace

GradientReducer::GradientReducer(const std::vector<Tensor>& tensors,
                                 const CompressSettings& compress)
    : offsets_{0} {
  for (const Tensor& tensor : tensors) {
    offsets_.push_back(offsets_.back() + tensor.size());
  }
  sum_.resize(offsets_.back());
  size_t end = sum_.size();
  std::vector<CompressedAllReduce::Shape> shapes;
  for (size_t first = tensors.size(); first-- > 0;) {
    shapes.insert(shapes.begin(), tensors[first].shape());
    const auto bucket = sum().first(end).subspan(offsets_[first]);
    // PowerSGD's messages are small enough for a single bucket.
    const bool full =
        !compress.has_residuals && bucket.size() >= kBucketFloatsMin;
    if (first > 0 && !full) continue;
    buckets_.push_back(
        {first, bucket, *CompressedAllReduce::Create(compress.method, shapes)});
    shapes.clear();
    end = offsets_[first];
  }
}

void GradientReducer::Clear() { std::ranges::fill(sum_, 0.0F); }

void GradientReducer::Add(size_t tensor, float weight,
                          std::span<const float> gradient) {
  float* sum = sum_.data() + offsets_[tensor];
  for (size_t i = 0; i < gradient.size(); ++i) {
    sum[i] = std::fma(weight, gradient[i], sum[i]);
  }
}

void GradientReducer::Start(Collective& collective, uint64_t step) {
  Release(offsets_.size() - 1);
  reducing_ = std::async(std::launch::async, [this, &collective, step] {
    return ReduceBuckets(collective, step);
  });
}

void GradientReducer::Release(size_t first) {
  MutexLock lock(mu_);
  released_ = first;
  changed_.NotifyOne();
}

Status GradientReducer::Finish() {
  Release(0);
  return reducing_.get();
}

Status GradientReducer::ReduceBuckets(Collective& collective, uint64_t step) {
  for (const Bucket& bucket : buckets_) {
    {
      MutexLock lock(mu_);
      while (released_ > bucket.first) changed_.Wait(mu_);
    }
    FaultPoint("worker.allreduce.before");
    Status status = bucket.reducer->Sum(collective, bucket.sum, step);
    if (!status.ok()) return status;
  }
  FaultPoint("worker.allreduce.after");
  return {};
}

}  // namespace paramo
