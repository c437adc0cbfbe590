// The keys of one lookup, deduplicated and routed once for its pull and its
// push, and the pooling of their rows.
//
//   const KeyPlan plan(table, ids);
//   std::vector<float> rows(plan.keys().size() * table.dim());
//   job.Pull({{PullPart(plan, rows)}}, clock);
//   plan.Pool(bags, rows, pooled);
//   ... compute pooled_grads ...
//   plan.SumGradients(bags, rows, {pooled_grads}, row_grads);
//   job.Push({{PushPart(plan, row_grads)}}, {.clock = clock});
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>

#include "paramo/status.h"
#include "paramo/table.h"

namespace paramo {

namespace client {
struct PlannedKeys;
class ShardVersions;
}  // namespace client

inline namespace sdk {

// How the n keys of a lookup form outputs. Borrows its spans.
struct Bags {
  enum class Mode {
    kRows,  // no pooling: output i is the row of key i
    kSum,
    kMean,
    kMax,
  };
  Mode mode = Mode::kRows;
  // [outputs + 1], ascending, at most n: bag b has the keys from offsets[b] up
  // to offsets[b + 1]. An empty bag gives zeros. Unused with kRows.
  std::span<const int64_t> offsets = {};
  std::span<const float> weights = {};  // [n] or empty; only with kSum
  // This key gets no gradient, and is left out of its bags.
  std::optional<uint64_t> padding = {};
};

// The gradient of pooled outputs: row b is at values[b * stride].
struct OutputGradients {
  std::span<const float> values;
  size_t stride = 0;  // in floats; 0 = the table's dim
};

// Immutable and cheap to copy. Threads: any.
class KeyPlan {
 public:
  // Shapes: keys [n] u64 in any order, n < 2^32; they are copied.
  // Cost:   about 20 ns per key.
  KeyPlan(const Table& table, std::span<const uint64_t> keys);

  // [u] distinct keys, in the order in which they are sent. The rows of a
  // PullPart or PushPart made from this plan are [u, dim] in this order.
  std::span<const uint64_t> keys() const;
  // [n] the index in keys() of each key that was given.
  std::span<const uint32_t> inverse() const;
  // Whether this is the plan of exactly these keys of this table.
  bool Matches(const Table& table, std::span<const uint64_t> keys) const;

  // Shapes: rows [u, dim]; out [outputs, dim], written. With a `stride`, in
  //         floats, output b starts at out[b * stride].
  // Errors: INVALID_ARGUMENT  a size, the offsets, or weights without kSum
  Status Pool(const Bags& bags, std::span<const float> rows,
              std::span<float> out, size_t stride = 0) const;

  // The backward pass of Pool. Terms are added in the order of the keys given.
  // Shapes: rows [u, dim], as they were pooled; row_grads [u, dim], written;
  //         weight_grads [n], written, or empty.
  // Errors: as Pool
  Status SumGradients(const Bags& bags, std::span<const float> rows,
                      const OutputGradients& grads, std::span<float> row_grads,
                      std::span<float> weight_grads = {}) const;

 private:
  friend struct PullPart;
  friend struct PushPart;

  std::shared_ptr<const client::PlannedKeys> planned_;  // shared by copies
};

// The states of the shards that a pull has read, for PullPart::Refreshing. All
// parts of the pull may share one. Copies share the state. Threads: any.
class RowVersions {
 public:
  RowVersions();

  // Whether two successful pulls have read the same shards, each in the same
  // state. No row of any table on those shards has then changed between them.
  bool Matches(const RowVersions& other) const;

 private:
  friend struct PullPart;

  std::shared_ptr<client::ShardVersions> shards_;
};

}  // namespace sdk
}  // namespace paramo
