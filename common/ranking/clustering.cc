#include "common/ranking/clustering.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <span>
#include <utility>

#include "common/base/random.h"
#include "common/ranking/tiles.h"

namespace paramo {
namespace {

constexpr int kLloydRounds = 8;
// More points for each centroid hardly move it.
constexpr size_t kPointsPerCentroidMax = 256;

// Lloyd's algorithm. A centroid without points stays where it is.
// `count` is 1 to points.size().
Centroids RunKMeans(std::vector<const float*> points, size_t dim,
                    size_t count) {
  BitGen random(points.size());
  for (size_t i = points.size(); i > 1; --i) {
    std::swap(points[i - 1], points[random.Below(i)]);
  }
  points.resize(std::min(points.size(), count * kPointsPerCentroidMax));
  std::vector<float> means(count * dim);
  for (size_t i = 0; i < count; ++i) {
    std::copy_n(points[i], dim, &means[i * dim]);
  }
  for (int round = 0; round < kLloydRounds; ++round) {
    const Centroids centroids(means, dim);
    std::vector<float> sums(means.size());
    std::vector<float> sizes(count);
    for (const float* point : points) {
      const size_t nearest = centroids.Nearest(point);
      ++sizes[nearest];
      for (size_t i = 0; i < dim; ++i) sums[nearest * dim + i] += point[i];
    }
    for (size_t i = 0; i < means.size(); ++i) {
      if (sizes[i / dim] > 0) means[i] = sums[i] / sizes[i / dim];
    }
  }
  return {means, dim};
}

}  // namespace

Centroids::Centroids(std::span<const float> values, size_t dim)
    : dim_(dim),
      size_(values.size() / dim),
      tiles_(tiles::Pack(values, dim)),
      half_squares_(size_) {
  for (size_t i = 0; i < values.size(); ++i) {
    half_squares_[i / dim] += values[i] * values[i] / 2;
  }
  half_squares_.resize(tiles::RoundUp(size_),
                       std::numeric_limits<float>::infinity());
}

// |v - c|^2 / 2 is |c|^2 / 2 - v.c plus a term that is the same for every c.
uint32_t Centroids::Nearest(const float* vector) const {
  const tiles::Tag d;
  auto lowest = hn::Set(d, std::numeric_limits<float>::infinity());
  auto nearest = hn::Zero(d);
  for (size_t at = 0; at < size_;) {
    for (const auto sum : tiles::Dot(vector, &tiles_[at * dim_], dim_)) {
      const auto distance = hn::LoadU(d, &half_squares_[at]) - sum;
      const auto indexes = hn::Iota(d, 0) + hn::Set(d, static_cast<float>(at));
      nearest = hn::IfThenElse(distance < lowest, indexes, nearest);
      lowest = hn::Min(distance, lowest);
      at += tiles::kLanes;
    }
  }
  const auto is_lowest = lowest == hn::MinOfLanes(d, lowest);
  return static_cast<uint32_t>(
      hn::GetLane(hn::MaxOfLanes(d, hn::IfThenElseZero(is_lowest, nearest))));
}

Clustering::Clustering(std::span<const float> sample, size_t dim,
                       size_t count) {
  std::vector<const float*> points(sample.size() / dim);
  for (size_t i = 0; i < points.size(); ++i) points[i] = &sample[i * dim];
  count = std::clamp<size_t>(count, 1, points.size());
  top_ = RunKMeans(points, dim, static_cast<size_t>(std::sqrt(count)));
  std::vector<std::vector<const float*>> members(top_.size());
  for (const float* point : points) {
    members[top_.Nearest(point)].push_back(point);
  }
  for (std::vector<const float*>& group : members) {
    if (group.empty()) group.push_back(points[0]);
    const size_t share =
        (group.size() * count + points.size() - 1) / points.size();
    groups_.push_back({RunKMeans(std::move(group), dim, share),
                       static_cast<uint32_t>(size_)});
    size_ += share;
  }
}

uint32_t Clustering::Assign(const float* vector) const {
  const Group& group = groups_[top_.Nearest(vector)];
  return group.first + group.clusters.Nearest(vector);
}

}  // namespace paramo
