#include "common/model/interactions.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "common/base/check.h"
#include "common/base/simd.h"

namespace paramo {
namespace {

// With Criteo's 39 features, a thread needs about 50 us for either piece.
constexpr size_t kPieceExamples = 128;
constexpr size_t kPieceUses = 4096;

// The examples that share each load of a layer's weights in a prediction. Eight
// independent sums also hide the latency of a multiply-add.
constexpr size_t kBlockExamples = 8;

// Calls `body(tag, first)` for vectors that cover the floats [0, count).
template <typename Body>
void ForVectors(size_t count, Body body) {
  const hn::CappedTag<float, 8> wide;
  size_t first = 0;
  for (; first + hn::Lanes(wide) <= count; first += hn::Lanes(wide)) {
    body(wide, first);
  }
  for (; first < count; ++first) body(hn::CappedTag<float, 1>(), first);
}

// out = in * weights + bias, with the same operations for every example.
// Shapes: in [kBlockExamples, n]; weights [n, m]; out [kBlockExamples, m].
void ApplyLayerToBlock(const float* in, absl::Span<const float> weights,
                       absl::Span<const float> bias, float* out) {
  const size_t m = bias.size();
  const size_t n = weights.size() / m;
  ForVectors(m, [&](auto tag, size_t j) {
    decltype(hn::Zero(tag)) sums[kBlockExamples];
    for (auto& sum : sums) sum = hn::LoadU(tag, &bias[j]);
    for (size_t i = 0; i < n; ++i) {
      const auto row = hn::LoadU(tag, weights.data() + i * m + j);
      for (size_t e = 0; e < kBlockExamples; ++e) {
        sums[e] = hn::MulAdd(hn::Set(tag, in[e * n + i]), row, sums[e]);
      }
    }
    for (size_t e = 0; e < kBlockExamples; ++e) {
      hn::StoreU(sums[e], tag, out + e * m + j);
    }
  });
}

}  // namespace

Interactions::Interactions(const FeatureModelOptions& options,
                           const Threads& threads,
                           std::unique_ptr<Compute> compute)
    : dim_(options.dim),
      fields_(options.fields),
      threads_(threads),
      compute_(std::move(compute)) {
  if (compute_ == nullptr) return;
  layers_ = std::make_unique<DenseLayers>(options.Layers(), *compute_);
}

void Interactions::AddPairs(const FeatureBatch& batch, const SparseStep& step,
                            ConstRows rows, absl::Span<float> scores) {
  pooled_.resize(batch.size() * fields_ * dim_);
  sums_.resize(batch.size() * dim_);
  const float* embeddings = rows[kEmbeddingTable].data();
  threads_.ForRanges(batch.size(), kPieceExamples, [&](size_t e, size_t end) {
    for (; e < end; ++e) scores[e] += PoolExample(batch, step, embeddings, e);
  });
}

// Returns the sum over pairs. That sum takes linear time, because each feature
// is multiplied by the sum of the features before it.
float Interactions::PoolExample(const FeatureBatch& batch,
                                const SparseStep& step, const float* embeddings,
                                size_t example) {
  const size_t dim = dim_;
  const size_t begin = batch.offsets[example];
  const size_t end = batch.offsets[example + 1];
  const uint32_t* terms = step.terms.data();
  const uint32_t* fields = batch.fields.empty() ? nullptr : batch.fields.data();
  const float* values = batch.values.data();
  float* pooled = &pooled_[example * fields_ * dim];
  std::fill_n(pooled, fields_ * dim, 0.0f);
  float result = 0;
  ForVectors(dim, [&](auto tag, size_t d) {
    auto sum = hn::Zero(tag);
    auto pairs = hn::Zero(tag);
    for (size_t i = begin; i < end; ++i) {
      const auto term = hn::Mul(hn::LoadU(tag, embeddings + terms[i] * dim + d),
                                hn::Set(tag, values[i]));
      pairs = hn::MulAdd(term, sum, pairs);
      sum = hn::Add(sum, term);
      const size_t field = fields != nullptr ? fields[i] : 0;
      PARAMO_CHECK(field < fields_);
      float* to = pooled + field * dim + d;
      hn::StoreU(hn::Add(hn::LoadU(tag, to), term), tag, to);
    }
    hn::StoreU(sum, tag, &sums_[example * dim + d]);
    result += hn::GetLane(hn::SumOfLanes(tag, pairs));
  });
  return result;
}

void Interactions::AddDeepPart(ConstRows rows, absl::Span<float> scores) {
  output_ = layers_->Forward(rows.subspan(kFirstLayerTable), scores.size(),
                             pooled_.data());
  for (size_t e = 0; e < scores.size(); ++e) scores[e] += output_[e];
}

void Interactions::AddDeepPartByExample(ConstRows rows,
                                        absl::Span<float> scores) const {
  const size_t width = fields_ * dim_;
  threads_.ForRanges(scores.size(), kPieceExamples, [&](size_t e, size_t end) {
    std::vector<float> in;
    std::vector<float> out;
    for (; e < end; e += kBlockExamples) {
      const size_t count = std::min(kBlockExamples, end - e);
      out.assign(&pooled_[e * width], &pooled_[e * width] + count * width);
      out.resize(kBlockExamples * width);
      for (size_t t = kFirstLayerTable; t < rows.size(); t += 2) {
        in.swap(out);
        if (t > kFirstLayerTable) {
          for (float& x : in) x = x < 0 ? 0 : x;  // ReLU
        }
        out.resize(kBlockExamples * rows[t + 1].size());
        ApplyLayerToBlock(in.data(), rows[t], rows[t + 1], out.data());
      }
      for (size_t i = 0; i < count; ++i) scores[e + i] += out[i];
    }
  });
}

void Interactions::LayerGradients(ConstRows rows,
                                  absl::Span<const float> slopes,
                                  MutableRows gradients,
                                  const GradientListener& listener) {
  std::ranges::copy(slopes, output_);
  layers_->Backward(rows.subspan(kFirstLayerTable),
                    gradients.subspan(kFirstLayerTable), pooled_.data(),
                    [&](size_t tensor) {
                      if (listener) listener(kFirstLayerTable + tensor);
                    });
}

// A few keys occur in every example, so the pieces are ranges of uses. A key
// belongs to the piece that has the key's first use.
void Interactions::EmbeddingGradients(const FeatureBatch& batch,
                                      const SparseStep& step, ConstRows rows,
                                      absl::Span<const float> slopes,
                                      absl::Span<float> out) {
  GroupUsesByKey(batch, step);
  threads_.ForRanges(uses_.size(), kPieceUses, [&](size_t begin, size_t end) {
    size_t key = std::ranges::lower_bound(starts_, begin) - starts_.begin();
    for (; starts_[key] < end; ++key) {
      SumUses(key, &rows[kEmbeddingTable][key * dim_], slopes.data(),
              &out[key * dim_]);
    }
  });
}

// A counting sort. While the uses are placed, starts_[k + 1] moves from the
// first use of key k to the first use of the next key.
void Interactions::GroupUsesByKey(const FeatureBatch& batch,
                                  const SparseStep& step) {
  starts_.assign(step.parts[kEmbeddingTable].keys.size() + 2, 0);
  for (const uint32_t key : step.terms) ++starts_[key + 2];
  std::partial_sum(starts_.begin(), starts_.end(), starts_.begin());
  uses_.resize(step.terms.size());
  for (size_t e = 0; e < batch.size(); ++e) {
    for (size_t i = batch.offsets[e]; i < batch.offsets[e + 1]; ++i) {
      uses_[starts_[step.terms[i] + 1]++] = {
          static_cast<uint32_t>(e), batch.fields.empty() ? 0 : batch.fields[i],
          batch.values[i]};
    }
  }
}

void Interactions::SumUses(size_t key, const float* row, const float* slopes,
                           float* out) const {
  constexpr size_t kPrefetchUses = 16;
  const auto deep_of = [this](const Use& use) {
    return &pooled_[(use.example * fields_ + use.field) * dim_];
  };
  ForVectors(dim_, [&](auto tag, size_t d) {
    const auto own = hn::LoadU(tag, row + d);
    auto sum = hn::Zero(tag);
    for (size_t u = starts_[key]; u < starts_[key + 1]; ++u) {
      const Use& later = uses_[std::min(u + kPrefetchUses, uses_.size() - 1)];
      __builtin_prefetch(deep_of(later) + d);
      const Use& use = uses_[u];
      const auto x = hn::Set(tag, use.value);
      // Not fused, so that the only feature of an example gets exactly zero.
      const auto others = hn::Sub(
          hn::LoadU(tag, &sums_[use.example * dim_ + d]), hn::Mul(own, x));
      const auto slope = hn::MulAdd(hn::Set(tag, slopes[use.example]), others,
                                    hn::LoadU(tag, deep_of(use) + d));
      sum = hn::MulAdd(x, slope, sum);
    }
    hn::StoreU(sum, tag, out + d);
  });
}

}  // namespace paramo
