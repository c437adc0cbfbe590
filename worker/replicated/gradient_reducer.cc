#include "worker/replicated/gradient_reducer.h"

#include <algorithm>
#include <cmath>

namespace paramo {
namespace {

// 128 KiB. A smaller bucket costs more in latency than its overlap saves.
constexpr size_t kBucketFloatsMin = 32 << 10;

}  // namespace

GradientReducer::GradientReducer(const std::vector<size_t>& sizes)
    : offsets_{0} {
  for (const size_t size : sizes) offsets_.push_back(offsets_.back() + size);
  sum_.resize(offsets_.back());
}

void GradientReducer::Clear() { std::ranges::fill(sum_, 0.0F); }

void GradientReducer::Add(size_t tensor, float weight,
                          std::span<const float> gradient) {
  float* sum = sum_.data() + offsets_[tensor];
  for (size_t i = 0; i < gradient.size(); ++i) {
    sum[i] = std::fma(weight, gradient[i], sum[i]);
  }
}

void GradientReducer::Start(Collective& collective) {
  Release(offsets_.size() - 1);
  reducing_ = std::async(std::launch::async, [this, &collective] {
    return ReduceBuckets(collective);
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

Status GradientReducer::ReduceBuckets(Collective& collective) {
  size_t end = sum_.size();
  for (size_t first = offsets_.size() - 1; first-- > 0;) {
    const auto bucket = sum().first(end).subspan(offsets_[first]);
    if (first > 0 && bucket.size() < kBucketFloatsMin) continue;
    {
      MutexLock lock(mu_);
      while (released_ > first) changed_.Wait(mu_);
    }
    Status status = collective.AllReduce(bucket, bucket, ReduceOp::kSum);
    if (!status.ok()) return status;
    end = offsets_[first];
  }
  return {};
}

}  // namespace paramo
