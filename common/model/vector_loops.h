// Loops over rows of floats that keep several vectors in registers.
#pragma once

#include <cstddef>

#include "common/base/simd.h"

namespace paramo {

// `Count` adjacent vectors of at most `Lanes` floats each. All arithmetic is by
// element.
template <size_t Lanes, size_t Count>
class VectorGroup {
  using Tag = hn::CappedTag<float, Lanes>;
  using Vector = hn::Vec<Tag>;
  static constexpr size_t kLanes = hn::MaxLanes(Tag());

 public:
  static constexpr size_t kFloats = Count * kLanes;

  static VectorGroup Zero() {
    return Make([](size_t) { return hn::Zero(Tag()); });
  }
  static VectorGroup Load(const float* from) {
    return Make([&](size_t v) { return hn::LoadU(Tag(), from + v * kLanes); });
  }
  void Store(float* to) const {
    for (size_t v = 0; v < Count; ++v) {
      hn::StoreU(vectors_[v], Tag(), to + v * kLanes);
    }
  }

  VectorGroup operator+(const VectorGroup& other) const {
    return Make([&](size_t v) { return vectors_[v] + other.vectors_[v]; });
  }
  VectorGroup operator-(const VectorGroup& other) const {
    return Make([&](size_t v) { return vectors_[v] - other.vectors_[v]; });
  }
  VectorGroup operator*(float factor) const {
    return Make([&](size_t v) { return vectors_[v] * hn::Set(Tag(), factor); });
  }

  // These add a * b, with one rounding.
  void AddProduct(const VectorGroup& a, const VectorGroup& b) {
    for (size_t v = 0; v < Count; ++v) {
      vectors_[v] = hn::MulAdd(a.vectors_[v], b.vectors_[v], vectors_[v]);
    }
  }
  void AddProduct(float a, const VectorGroup& b) {
    for (size_t v = 0; v < Count; ++v) {
      vectors_[v] = hn::MulAdd(hn::Set(Tag(), a), b.vectors_[v], vectors_[v]);
    }
  }
  void AddProduct(float a, const float* b) {
    for (size_t v = 0; v < Count; ++v) {
      const Vector loaded = hn::LoadU(Tag(), b + v * kLanes);
      vectors_[v] = hn::MulAdd(hn::Set(Tag(), a), loaded, vectors_[v]);
    }
  }

  // A NaN stays a NaN, so that it is noticed.
  VectorGroup Relu() const {
    return Make([&](size_t v) {
      return hn::IfThenZeroElse(vectors_[v] < hn::Zero(Tag()), vectors_[v]);
    });
  }

  // Adds the sum of each vector in turn.
  void AddTo(float& total) const {
    for (const Vector& vector : vectors_) {
      total += hn::GetLane(hn::SumOfLanes(Tag(), vector));
    }
  }

 private:
  template <typename VectorAt>
  static VectorGroup Make(const VectorAt& vector_at) {
    VectorGroup group;
    for (size_t v = 0; v < Count; ++v) group.vectors_[v] = vector_at(v);
    return group;
  }

  Vector vectors_[Count];
};

// Calls `body<Group>(first)` for groups that cover the floats [first, end), in
// ascending order. The groups have up to `Count` vectors, and the last ones up
// to two single floats.
template <size_t Count, size_t Lanes = 8, typename Body>
[[gnu::always_inline]] inline void ForVectorGroups(size_t first, size_t end,
                                                   const Body& body) {
  using Group = VectorGroup<Lanes, Count>;
  for (; first + Group::kFloats <= end; first += Group::kFloats) {
    body.template operator()<Group>(first);
  }
  if constexpr (Count > 1) {
    ForVectorGroups<Count / 2, Lanes>(first, end, body);
  } else if constexpr (Lanes > 1) {
    ForVectorGroups<2, 1>(first, end, body);
  }
}

}  // namespace paramo
