#include "common/model/interactions.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/check.h"
#include "common/model/small_product.h"
#include "common/model/vector_loops.h"

namespace paramo {
namespace {

// With Criteo's 39 features, a thread needs about 50 us for either piece.
constexpr size_t kPieceExamples = 132;
constexpr size_t kPieceUses = 8192;

// The examples that go through all layers together in a prediction.
constexpr size_t kBlockExamples = 12;

}  // namespace

Interactions::Interactions(const FeatureModelOptions& options,
                           const Threads& threads,
                           std::unique_ptr<Compute> compute)
    : dim_(options.dim),
      fields_(options.fields),
      threads_(threads),
      compute_(std::move(compute)) {
  if (compute_ == nullptr) return;
  const std::vector<size_t> widths = options.Layers();
  all_layers_.emplace(widths, *compute_);
  if (options.hidden.empty()) return;
  first_layer_.emplace(options, threads);
  later_layers_.emplace(std::vector(widths.begin() + 1, widths.end()),
                        *compute_);
}

void Interactions::AddPairs(const FeatureBatch& batch, const SparseStep& step,
                            ConstRows rows, std::span<float> scores) {
  sums_.Resize(batch.size() * dim_);
  const StridedRows<const float> embeddings = EmbeddingsOf(rows, dim_);
  threads_.ForRanges(batch.size(), kPieceExamples, [&](size_t e, size_t end) {
    for (; e < end; ++e) scores[e] += SumPairs(batch, step, embeddings, e);
  });
}

// This takes linear time, because each feature is multiplied by the sum of the
// features before it.
float Interactions::SumPairs(const FeatureBatch& batch, const SparseStep& step,
                             StridedRows<const float> embeddings,
                             size_t example) {
  const size_t end = batch.offsets[example + 1];
  float result = 0;
  ForVectorGroups<2>(0, dim_, [&]<class Group>(size_t d) {
    Group sum = Group::Zero();
    Group pairs = Group::Zero();
    for (size_t i = batch.offsets[example]; i < end; ++i) {
      const Group term =
          Group::Load(embeddings[step.terms[i]] + d) * batch.values[i];
      pairs.AddProduct(term, sum);
      sum = sum + term;
    }
    sum.Store(sums_.data() + example * dim_ + d);
    pairs.AddTo(result);
  });
  return result;
}

// Shapes: out [fields, dim].
void Interactions::Pool(const FeatureBatch& batch, const SparseStep& step,
                        StridedRows<const float> embeddings, size_t example,
                        float* out) const {
  const size_t dim = dim_;
  std::fill_n(out, fields_ * dim, 0.0f);
  const size_t begin = batch.offsets[example];
  const size_t end = batch.offsets[example + 1];
  const uint32_t* terms = step.terms.data();
  const uint32_t* fields = batch.fields.empty() ? nullptr : batch.fields.data();
  const float* values = batch.values.data();
  ForVectorGroups<2>(0, dim, [&]<class Group>(size_t d) {
    for (size_t i = begin; i < end; ++i) {
      const size_t field = fields != nullptr ? fields[i] : 0;
      PARAMO_CHECK(field < fields_);
      float* to = out + field * dim + d;
      const Group row = Group::Load(embeddings[terms[i]] + d);
      (Group::Load(to) + row * values[i]).Store(to);
    }
  });
}

void Interactions::AddDeepPart(const FeatureBatch& batch,
                               const SparseStep& step, ConstRows rows,
                               std::span<float> scores) {
  is_keyed_ = first_layer_ && first_layer_->TryPlan(batch, step);
  if (is_keyed_) {
    hidden_ = first_layer_->Forward(batch, step, rows);
    output_ = later_layers_->Forward(rows.subspan(kFirstLayerTable + 2),
                                     batch.size(), hidden_);
  } else {
    const size_t width = fields_ * dim_;
    pooled_.Resize(batch.size() * width);
    threads_.ForRanges(batch.size(), kPieceExamples, [&](size_t e, size_t end) {
      for (; e < end; ++e) {
        Pool(batch, step, EmbeddingsOf(rows, dim_), e,
             pooled_.data() + e * width);
      }
    });
    output_ = all_layers_->Forward(rows.subspan(kFirstLayerTable), batch.size(),
                                   pooled_.data());
  }
  for (size_t e = 0; e < scores.size(); ++e) scores[e] += output_[e];
}

void Interactions::AddDeepPartByExample(const FeatureBatch& batch,
                                        const SparseStep& step, ConstRows rows,
                                        std::span<float> scores) const {
  const size_t width = fields_ * dim_;
  threads_.ForRanges(scores.size(), kPieceExamples, [&](size_t e, size_t end) {
    std::vector<float> in;
    std::vector<float> out;
    for (; e < end; e += kBlockExamples) {
      const size_t count = std::min(kBlockExamples, end - e);
      out.resize(count * width);
      for (size_t i = 0; i < count; ++i) {
        Pool(batch, step, EmbeddingsOf(rows, dim_), e + i, &out[i * width]);
      }
      for (size_t t = kFirstLayerTable; t < rows.size(); t += 2) {
        in.swap(out);
        if (t > kFirstLayerTable) {
          for (float& x : in) x = x < 0 ? 0 : x;  // ReLU
        }
        const size_t n = rows[t + 1].size();
        const size_t k = rows[t].size() / n;
        out.resize(count * n);
        MultiplySmall({count, n, k}, {in.data(), k}, {rows[t].data(), n},
                      /*start=*/{rows[t + 1].data(), 0}, out.data());
      }
      for (size_t i = 0; i < count; ++i) scores[e + i] += out[i];
    }
  });
}

void Interactions::LayerGradients(const FeatureBatch& batch,
                                  const SparseStep& step, ConstRows rows,
                                  std::span<const float> slopes,
                                  MutableRows gradients,
                                  const GradientListener& listener) {
  uses_.Group(batch, step);
  std::ranges::copy(slopes, output_);
  const size_t first = kFirstLayerTable + (is_keyed_ ? 2 : 0);
  const auto notify = [&](size_t tensor) {
    if (listener) listener(first + tensor);
  };
  if (!is_keyed_) {
    return all_layers_->Backward(rows.subspan(first), gradients.subspan(first),
                                 pooled_.data(), notify);
  }
  const std::span<float> bias = gradients[kFirstLayerTable + 1];
  deltas_.Resize(batch.size() * bias.size());
  later_layers_->Backward(rows.subspan(first), gradients.subspan(first),
                          deltas_.data(), notify);
  compute_->ReluGradient(batch.size() * bias.size(), hidden_, deltas_.data());
  compute_->SumRows(batch.size(), bias.size(), deltas_.data(), bias.data());
  first_layer_->Backward(uses_, rows, deltas_.data(), gradients);
  if (!listener) return;
  listener(kFirstLayerTable + 1);
  listener(kFirstLayerTable);
}

// A few keys occur in every example, so the pieces are ranges of uses. A key
// belongs to the piece that has the key's first use.
void Interactions::EmbeddingGradients(ConstRows rows,
                                      std::span<const float> slopes,
                                      MutableRows gradients) const {
  const StridedRows<const float> embeddings = EmbeddingsOf(rows, dim_);
  const StridedRows<float> out = EmbeddingsOf(gradients, dim_);
  threads_.ForRanges(uses_.size(), kPieceUses, [&](size_t begin, size_t end) {
    const size_t end_key = uses_.FindKeyAfter(end);
    for (size_t key = uses_.FindKeyAfter(begin); key < end_key; ++key) {
      SumUses(key, embeddings[key], slopes.data(), out[key]);
    }
  });
}

// In a keyed batch, `out` already has the MLP's share of the gradient.
void Interactions::SumUses(size_t key, const float* row, const float* slopes,
                           float* out) const {
  ForVectorGroups<2>(0, dim_, [&]<class Group>(size_t d) {
    const Group own = Group::Load(row + d);
    Group sum = is_keyed_ ? Group::Load(out + d) : Group::Zero();
    for (const auto& [example, field, value] : uses_.Of(key)) {
      // Not fused, so that the only feature of an example gets exactly zero.
      const Group others =
          Group::Load(sums_.data() + example * dim_ + d) - own * value;
      const size_t pool = (example * fields_ + field) * dim_;
      Group slope =
          is_keyed_ ? Group::Zero() : Group::Load(pooled_.data() + pool + d);
      slope.AddProduct(slopes[example], others);
      sum.AddProduct(value, slope);
    }
    sum.Store(out + d);
  });
}

}  // namespace paramo
