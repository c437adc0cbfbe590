// The options and the result of Table::TopK.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "paramo/compiler.h"

namespace paramo {
inline namespace sdk {

struct TopKOptions {
  enum class Metric {
    kDot,
    kCosine,  // 0 if the row or the query is zero
  };
  Metric metric = Metric::kDot;
  // Per page of a shard, which is about 100 ms of work; 0 =
  // ConnectOptions::deadline.
  std::chrono::milliseconds deadline{0};
  // Polled between pages, from several threads at once. If it returns true,
  // the call fails with CANCELLED. May be empty.
  std::function<bool()> cancelled = nullptr;
  // Only the keys in `allow`, if it is set, and not in `exclude` are
  // candidates. Both together have at most 131,072 keys, in any order.
  std::optional<std::vector<uint64_t>> allow = std::nullopt;
  std::vector<uint64_t> exclude = {};
  // [q], or empty: the keys that are not candidates for one query. They count
  // towards the same limit.
  std::vector<std::vector<uint64_t>> exclude_each = {};
};

// For each query, the highest score first, and the lowest key first among equal
// scores. A query with fewer candidates than `columns` is padded with the key
// kNoKey and a score of minus infinity.
struct TopKRows {
  static constexpr uint64_t kNoKey = ~uint64_t{0};

  size_t columns = 0;          // k, or the most candidates that a query has
  std::vector<uint64_t> keys;  // [q, columns]
  std::vector<float> scores;   // [q, columns]
  uint64_t version = 0;        // that Replicas::TopK searched; 0 for a cluster
};

}  // namespace sdk
}  // namespace paramo
