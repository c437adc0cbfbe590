#include "common/model/keyed_layer.h"

#include <algorithm>
#include <numeric>
#include <span>

#include "common/base/check.h"
#include "common/model/small_product.h"
#include "common/model/strided_rows.h"
#include "common/model/vector_loops.h"

namespace paramo {
namespace {

// A sum of 64 floats stays in registers. Projecting only so many columns at a
// time also bounds the memory for a wide layer.
constexpr size_t kSumVectors = 8;
constexpr size_t kSliceColumns = 64;

// 72 keys x 64 columns x 4 B = 18 KiB, which stay in the L1 cache.
constexpr size_t kBlockKeys = 72;

// A thread needs about 50 us for these keys, or for these examples of Criteo.
constexpr size_t kPieceKeys = 1024;
constexpr size_t kSumPieceExamples = 256;

void CopyFloats(const float* from, size_t count, float* to) {
  ForVectorGroups<2>(0, count, [&]<class Group>(size_t i) {
    Group::Load(from + i).Store(to + i);
  });
}

}  // namespace

KeyedLayer::KeyedLayer(const FeatureModelOptions& options,
                       const Threads& threads)
    : dim_(options.dim),
      fields_(options.fields),
      width_(options.hidden.front()),
      threads_(threads) {}

bool KeyedLayer::TryPlan(const FeatureBatch& batch, const SparseStep& step) {
  // The costs are in multiplications for each column of the layer. The two
  // constants come from the points at which both ways take the same time.
  const size_t keys = step.parts[kEmbeddingTable].keys.size();
  const size_t cost = keys * (dim_ + 8) + 2 * step.terms.size();
  if (cost >= batch.size() * fields_ * dim_) return false;
  field_of_.assign(keys, 0);
  for (size_t i = 0; i < batch.fields.size(); ++i) {
    field_of_[step.terms[i]] = batch.fields[i];
  }
  uint32_t differs = 0;
  for (size_t i = 0; i < batch.fields.size(); ++i) {
    differs |= field_of_[step.terms[i]] ^ batch.fields[i];
  }
  if (differs != 0) return false;
  SortKeysByField();
  return true;
}

// A counting sort, as in UsesByKey::Group.
void KeyedLayer::SortKeysByField() {
  field_starts_.assign(fields_ + 2, 0);
  for (const uint32_t field : field_of_) {
    PARAMO_CHECK(field < fields_);
    ++field_starts_[field + 2];
  }
  std::partial_sum(field_starts_.begin(), field_starts_.end(),
                   field_starts_.begin());
  sorted_.resize(field_of_.size());
  places_.resize(field_of_.size());
  for (uint32_t key = 0; key < field_of_.size(); ++key) {
    places_[key] = field_starts_[field_of_[key] + 1]++;
    sorted_[places_[key]] = key;
  }
}

void KeyedLayer::ForEachField(
    absl::FunctionRef<void(size_t field)> work) const {
  const size_t length = 1 + kPieceKeys * fields_ / (sorted_.size() + 1);
  threads_.ForRanges(fields_, length, [&](size_t field, size_t end) {
    for (; field < end; ++field) work(field);
  });
}

const float* KeyedLayer::Forward(const FeatureBatch& batch,
                                 const SparseStep& step, ConstRows rows) {
  embeddings_.Resize(sorted_.size() * dim_);
  projections_.Resize(sorted_.size() * std::min(width_, kSliceColumns));
  output_.Resize(batch.size() * width_);
  for (size_t column = 0; column < width_; column += kSliceColumns) {
    const size_t columns = std::min(kSliceColumns, width_ - column);
    ForEachField([&](size_t field) { Project(field, rows, column, columns); });
    const float* bias = &rows[kFirstLayerTable + 1][column];
    const auto sum_range = [&](size_t e, size_t end) {
      for (; e < end; ++e) {
        SumProjections(batch, step, e, bias, columns,
                       output_.data() + e * width_ + column);
      }
    };
    threads_.ForRanges(batch.size(), kSumPieceExamples, sum_range);
  }
  return output_.data();
}

void KeyedLayer::Project(size_t field, ConstRows rows, size_t column,
                         size_t columns) {
  const size_t first = field_starts_[field];
  const size_t count = field_starts_[field + 1] - first;
  float* embeddings = embeddings_.data() + first * dim_;
  const StridedRows<const float> by_key = EmbeddingsOf(rows, dim_);
  for (size_t i = 0; column == 0 && i < count; ++i) {
    CopyFloats(by_key[sorted_[first + i]], dim_, embeddings + i * dim_);
  }
  const float* weights = &rows[kFirstLayerTable][field * dim_ * width_];
  MultiplySmall({count, columns, dim_}, {embeddings, dim_},
                {weights + column, width_}, /*start=*/{},
                projections_.data() + first * columns);
}

void KeyedLayer::SumProjections(const FeatureBatch& batch,
                                const SparseStep& step, size_t example,
                                const float* bias, size_t columns,
                                float* out) const {
  const size_t end = batch.offsets[example + 1];
  ForVectorGroups<kSumVectors>(0, columns, [&]<class Group>(size_t j) {
    const float* projections = projections_.data() + j;
    Group sum = Group::Load(bias + j);
    for (size_t i = batch.offsets[example]; i < end; ++i) {
      sum.AddProduct(batch.values[i],
                     projections + places_[step.terms[i]] * columns);
    }
    sum.Relu().Store(out + j);
  });
}

void KeyedLayer::Backward(const UsesByKey& uses, ConstRows rows,
                          const float* deltas, MutableRows gradients) const {
  ForEachField([&](size_t field) {
    BackwardOfField(field, uses, rows, deltas, gradients);
  });
}

void KeyedLayer::BackwardOfField(size_t field, const UsesByKey& uses,
                                 ConstRows rows, const float* deltas,
                                 MutableRows gradients) const {
  const size_t floats = dim_ * width_;
  const float* weights = &rows[kFirstLayerTable][field * floats];
  float* of_weights = &gradients[kFirstLayerTable][field * floats];
  std::fill_n(of_weights, floats, 0.0f);
  // Zeros pad the transposed weights to whole vectors.
  const size_t padded = (dim_ + 7) / 8 * 8;
  std::vector<float> transposed(width_ * padded);
  for (size_t d = 0; d < dim_; ++d) {
    for (size_t j = 0; j < width_; ++j) {
      transposed[j * padded + d] = weights[d * width_ + j];
    }
  }
  AlignedFloats memory;
  float* sums = memory.Resize(kBlockKeys * width_);
  std::vector<float> of_keys(kBlockKeys * padded);
  const StridedRows<float> of_embeddings = EmbeddingsOf(gradients, dim_);
  const size_t end = field_starts_[field + 1];
  for (size_t first = field_starts_[field]; first < end; first += kBlockKeys) {
    const size_t count = std::min(kBlockKeys, end - first);
    const uint32_t* keys = &sorted_[first];
    for (size_t i = 0; i < count; ++i) {
      SumDeltas(uses.Of(keys[i]), deltas, &sums[i * width_]);
    }
    const StridedMatrix by_column = {embeddings_.data() + first * dim_, 1,
                                     dim_};
    MultiplySmall({dim_, width_, count}, by_column, {sums, width_},
                  /*start=*/{of_weights, width_}, of_weights);
    MultiplySmall({count, padded, width_}, {sums, width_},
                  {transposed.data(), padded}, /*start=*/{}, of_keys.data());
    for (size_t i = 0; i < count; ++i) {
      CopyFloats(&of_keys[i * padded], dim_, of_embeddings[keys[i]]);
    }
  }
}

void KeyedLayer::SumDeltas(std::span<const UsesByKey::Use> uses,
                           const float* deltas, float* out) const {
  ForVectorGroups<kSumVectors>(0, width_, [&]<class Group>(size_t j) {
    Group sum = Group::Zero();
    for (const UsesByKey::Use& use : uses) {
      sum.AddProduct(use.value, deltas + use.example * width_ + j);
    }
    sum.Store(out + j);
  });
}

}  // namespace paramo
