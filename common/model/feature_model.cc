#include "common/model/feature_model.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <numeric>
#include <span>
#include <utility>

#include "common/base/check.h"
#include "common/model/dense_layers.h"
#include "common/model/interactions.h"
#include "common/model/sparse_math.h"
#include "common/model/strided_rows.h"

namespace paramo {
namespace {

// With Criteo's 39 features, a thread needs about 50 us for these examples.
constexpr size_t kLinearPieceExamples = 1024;

// 2^64 / phi, for multiplicative hashing (Knuth, TAOCP 6.4).
constexpr uint64_t kGoldenRatio = 0x9e3779b97f4a7c15;

// Sets `firsts` [keys] to the index of each key's first occurrence.
void FindFirstOccurrences(std::span<const uint64_t> keys, uint32_t* firsts) {
  // A hash table of indices with linear probing, at most two thirds full.
  const int bits = std::bit_width(keys.size() + keys.size() / 2 + 1);
  std::vector<uint32_t> slots(size_t{1} << bits, UINT32_MAX);
  const size_t mask = slots.size() - 1;
  for (uint32_t i = 0; i < keys.size(); ++i) {
    const uint64_t key = keys[i];
    size_t slot = key * kGoldenRatio >> (64 - bits);
    // An empty slot leads to this copy of the key. New keys are unpredictable,
    // and so they need no branch of their own.
    uint32_t first = std::min(slots[slot], i);
    while (keys[first] != key) {
      slot = (slot + 1) & mask;
      first = std::min(slots[slot], i);
    }
    firsts[i] = slots[slot] = first;
  }
}

// Sets `distinct` to the keys in the order of their first occurrence, and
// `places` [keys] to each key's index in `distinct`. Counting in a second pass
// lets the processor overlap the lookups of the first.
void NumberKeys(std::span<const uint64_t> keys, std::vector<uint64_t>& distinct,
                std::vector<uint32_t>& places) {
  places.resize(keys.size());
  FindFirstOccurrences(keys, places.data());
  uint32_t count = 0;
  for (uint32_t i = 0; i < keys.size(); ++i) count += places[i] == i;
  distinct.resize(count + 1);  // a repeated key is written after the last one
  count = 0;
  for (uint32_t i = 0; i < keys.size(); ++i) {
    const uint32_t first = std::exchange(places[i], count);
    places[i] = places[first];
    distinct[count] = keys[i];
    count += first == i;
  }
  distinct.pop_back();
}

class CpuFeatureModel final : public FeatureModel {
 public:
  CpuFeatureModel(const FeatureModelOptions& options, const Threads& threads,
                  std::unique_ptr<Compute> compute)
      : tables_(options.Tables()),
        dim_(options.kind->has_embeddings ? options.dim : 0),
        threads_(threads) {
    if (options.kind->has_embeddings) {
      interactions_ =
          std::make_unique<Interactions>(options, threads, std::move(compute));
    }
  }

  const std::vector<SparseTable>& tables() const override { return tables_; }

  double Gradients(const FeatureBatch& batch, const SparseStep& step,
                   ConstRows rows, MutableRows gradients) override {
    slopes_.resize(batch.size());
    ShallowScores(batch, step, rows, std::span(slopes_));
    if (interactions_ != nullptr) {
      interactions_->AddDeepPart(batch, step, rows, std::span(slopes_));
    }
    const KeyRowLayout layout(gradients, dim_);
    std::span<float> weights = gradients[kWeightTable];
    if (layout.is_joined) weights = std::span(adjacent_);
    std::fill(weights.begin(), weights.end(), 0.0f);
    gradients[kBiasTable][0] = 0;
    const float share = 1.0f / static_cast<float>(batch.size());
    double loss = 0;
    for (size_t e = 0; e < batch.size(); ++e) {
      const LossTerm term = batch.targets.empty()
                                ? Logistic(slopes_[e], batch.labels[e] != 0)
                                : Squared(slopes_[e], batch.targets[e]);
      const float weight = batch.weights.empty() ? 1 : batch.weights[e];
      loss += term.loss * weight;
      const float slope = slopes_[e] = term.slope * weight * share;
      for (size_t i = batch.offsets[e]; i < batch.offsets[e + 1]; ++i) {
        weights[step.terms[i]] += slope * batch.values[i];
      }
      gradients[kBiasTable][0] += slope;
    }
    if (interactions_ != nullptr) {
      interactions_->LayerGradients(batch, step, rows, slopes_, gradients,
                                    listener_);
    }
    if (listener_) listener_(kBiasTable);
    if (interactions_ != nullptr) {
      interactions_->EmbeddingGradients(rows, slopes_, gradients);
    }
    if (layout.is_joined) {
      const StridedRows<float> joined(gradients, layout.weights);
      for (size_t k = 0; k < weights.size(); ++k) *joined[k] = weights[k];
    }
    return loss / static_cast<double>(batch.size());
  }

  void Scores(const FeatureBatch& batch, const SparseStep& step, ConstRows rows,
              std::span<float> scores) override {
    ShallowScores(batch, step, rows, scores);
    if (interactions_ != nullptr) {
      interactions_->AddDeepPartByExample(batch, step, rows, scores);
    }
  }

  void SetGradientListener(GradientListener listener) override {
    listener_ = std::move(listener);
  }

 private:
  // Within joined rows, each weight has a cache line of its own, which makes
  // the loops over features several times slower.
  const float* CollectWeights(const SparseStep& step, ConstRows rows) {
    const KeyRowLayout layout(rows, dim_);
    if (!layout.is_joined) return rows[kWeightTable].data();
    const StridedRows<const float> joined(rows, layout.weights);
    adjacent_.resize(step.parts[kWeightTable].keys.size());
    for (size_t k = 0; k < adjacent_.size(); ++k) adjacent_[k] = *joined[k];
    return adjacent_.data();
  }

  // Everything but the MLP.
  void ShallowScores(const FeatureBatch& batch, const SparseStep& step,
                     ConstRows rows, std::span<float> scores) {
    PARAMO_CHECK(step.terms.size() == batch.keys.size());
    const float* weights = CollectWeights(step, rows);
    const auto score_range = [&](size_t begin, size_t end) {
      for (size_t e = begin; e < end; ++e) {
        float score = rows[kBiasTable][0];
        for (size_t i = batch.offsets[e]; i < batch.offsets[e + 1]; ++i) {
          score += weights[step.terms[i]] * batch.values[i];
        }
        scores[e] = score;
      }
    };
    threads_.ForRanges(batch.size(), kLinearPieceExamples, score_range);
    if (interactions_ != nullptr) {
      interactions_->AddPairs(batch, step, rows, scores);
    }
  }

  const std::vector<SparseTable> tables_;
  const size_t dim_;
  const Threads threads_;
  std::unique_ptr<Interactions> interactions_;
  GradientListener listener_;
  std::vector<float> slopes_;
  std::vector<float> adjacent_;  // joined rows' weights, then their gradients
};

}  // namespace

std::vector<size_t> FeatureModelOptions::Layers() const {
  std::vector<size_t> layers(hidden.size() + 2, 1);
  layers.front() = fields * dim;
  std::copy(hidden.begin(), hidden.end(), layers.begin() + 1);
  return layers;
}

std::unique_ptr<FeatureModel> MakeFeatureModel(
    const FeatureModelOptions& options, const Threads& threads,
    std::unique_ptr<Compute> compute) {
  return std::make_unique<CpuFeatureModel>(options, threads,
                                           std::move(compute));
}

void FeatureModel::Prepare(const FeatureBatch& batch, SparseStep& step) const {
  step.parts.resize(tables().size());
  std::vector<uint64_t>& keys = step.parts[kWeightTable].keys;
  NumberKeys(batch.keys, keys, step.terms);
  for (size_t t = kWeightTable + 1; t < tables().size(); ++t) {
    step.parts[t].keys = tables()[t].dense ? tables()[t].keys : keys;
  }
}

}  // namespace paramo
