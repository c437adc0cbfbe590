// Divides vectors into clusters by Euclidean distance, with two levels of
// k-means. Assigning a vector to one of n clusters takes 2 sqrt(n) dot
// products.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

namespace paramo {

// Threads: any.
class Centroids {
 public:
  Centroids() = default;
  // Shapes: values [n, dim], whose squared lengths are finite.
  Centroids(std::span<const float> values, size_t dim);

  // Returns the centroid that is closest to `vector` [dim]. n is at least 1.
  uint32_t Nearest(const float* vector) const;

  size_t size() const { return size_; }

 private:
  size_t dim_ = 0;
  size_t size_ = 0;
  std::vector<float> tiles_;
  std::vector<float> half_squares_;  // infinite for the last tile's padding
};

// The result depends only on the arguments. Threads: any.
class Clustering {
 public:
  Clustering() = default;
  // Makes about `count` clusters, of which some may stay empty.
  // Shapes: sample [n, dim] with n at least 1, and finite squared lengths.
  Clustering(std::span<const float> sample, size_t dim, size_t count);

  // Returns the cluster of `vector` [dim], which is below size().
  uint32_t Assign(const float* vector) const;

  size_t size() const { return size_; }

 private:
  struct Group {
    Centroids clusters;
    uint32_t first;
  };

  Centroids top_;
  std::vector<Group> groups_;  // one for each centroid of top_
  size_t size_ = 0;
};

}  // namespace paramo
