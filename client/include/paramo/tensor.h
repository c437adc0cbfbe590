// A dense tensor: pulled and pushed whole. And the parts of a request over
// several tables and tensors, which still is one message per server.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paramo/table.h"

namespace paramo {

namespace client {
class ErrorFeedback;
struct PlannedKeys;
class ShardVersions;
}  // namespace client

inline namespace sdk {

class KeyPlan;
class PushCompressor;
class RowVersions;

// Block width of a tensor when TableSpec::dim is 0: 16 KiB per row. Each shard
// that a request touches costs some 15 us, so small blocks are dear; larger
// ones would leave a layer of a megabyte unevenly spread over the servers.
inline constexpr uint32_t kTensorDimDefault = 4096;

// A handle: cheap to copy. Once its Cluster is destroyed, its calls fail with
// FAILED_PRECONDITION. Threads: any.
class Tensor {
 public:
  const TableInfo& info() const;
  const std::string& name() const { return info().spec.name; }
  const std::vector<uint64_t>& shape() const { return info().spec.shape; }
  uint64_t size() const;  // elements: the product of the shape

  // Shapes:  values [size] f32 row-major.
  // Errors:  as Table's.
  // Threads: any. Blocks up to the deadline.
  Status Pull(std::span<float> values, const PullOptions& options = {}) const;
  Result<PushAck> Push(std::span<const float> grads,
                       const PushOptions& options = {}) const;

  // As Pull, but returns the values, [size].
  Result<std::vector<float>> PullRows(const PullOptions& options = {}) const;
  Future<Result<std::vector<float>>> PullRowsAsync(
      const PullOptions& options = {}) const;

  Future<Status> PullAsync(std::span<float> values,
                           const PullOptions& options = {}) const;
  Future<Result<PushAck>> PushAsync(InputSpan<float> grads,
                                    const PushOptions& options = {}) const;

  // As Table's. values is [size]. The state is per block: n is size / dim,
  // rounded up, and the last block's slots have the full width.
  Result<PushAck> Assign(std::span<const float> values,
                         const RowState& state = {},
                         const PushOptions& options = {}) const;
  Result<RowBatch> Read(const PullOptions& options = {}) const;

 private:
  friend class client::Core;
  friend struct PullPart;
  friend struct PushPart;
  explicit Tensor(std::shared_ptr<const client::TableHandle> handle)
      : handle_(std::move(handle)) {}

  std::shared_ptr<const client::TableHandle> handle_;  // shared by copies
};

// One table's or tensor's part of a pull. Owns temporary and moved keys,
// and borrows other arrays.
struct PullPart {
  PullPart(const Table& table, InputSpan<uint64_t> keys, std::span<float> rows);
  PullPart(const Tensor& tensor, std::span<float> values);
  // rows: [u, dim], for plan.keys() (paramo/key_plan.h).
  PullPart(const KeyPlan& plan, std::span<float> rows);

  // Also fetches the rows' state, in RowState's shapes; either span may be
  // empty. The rows then travel as f32.
  PullPart& WithState(std::span<float> slots_out,
                      std::span<RowCounters> counters_out) {
    slots = slots_out;
    counters = counters_out;
    return *this;
  }

  // Fetches the rows' tags (PushPart::AsTags) instead of their values, into
  // `rows` [n]. A key without a row has the tag 0.
  PullPart& AsTags() {
    tags = true;
    return *this;
  }

  // Records which state of each shard the rows come from (paramo/key_plan.h).
  PullPart& Recording(const RowVersions& row_versions);
  // Transfers only the rows that have changed. `rows` must be the unmodified
  // result of a successful pull of the same keys, in the same codec, that was
  // Recording `row_versions`. The result equals that of a plain pull, which is
  // used for a tensor, with WithState and after a failover.
  PullPart& Refreshing(const RowVersions& row_versions) {
    refreshes = true;
    return Recording(row_versions);
  }
  // Pulls only the keys that `other` also has, and may leave the remaining
  // `rows` as they are. If `rows` were pulled before a push of `other`, they
  // then include that push, but may lack those of other clients. Has no effect
  // unless this part was made from a KeyPlan of the same Table as `other`.
  // Cost: linear in the keys of both plans.
  PullPart& OnlyKeysOf(const KeyPlan& other);

  std::shared_ptr<const client::TableHandle> handle;
  bool whole = false;  // a tensor: every block, `keys` empty
  std::span<const uint64_t> keys;
  std::span<float> rows;
  std::span<float> slots;
  std::span<RowCounters> counters;
  std::shared_ptr<const client::PlannedKeys> plan;  // owns `keys`, or null
  std::shared_ptr<client::ShardVersions> versions;  // of `rows`, or null
  bool refreshes = false;
  bool tags = false;
  InputSpan<uint64_t> given_keys;  // keeps a temporary alive
};

// One table's or tensor's part of a pull that returns its rows.
struct RowsPart {
  RowsPart(const Table& table, InputSpan<uint64_t> keys)
      : pull(table, std::move(keys), {}) {}
  explicit RowsPart(const Tensor& tensor) : pull(tensor, {}) {}
  explicit RowsPart(const KeyPlan& plan) : pull(plan, {}) {}

  PullPart pull;  // without rows
};

// For each RowsPart, its rows in the shape that a PullPart has.
using RowsByPart = std::vector<std::vector<float>>;

// One table's or tensor's part of a push. Owns temporary and moved
// containers, and borrows other arrays.
struct PushPart {
  PushPart(const Table& table, InputSpan<uint64_t> keys,
           InputSpan<float> grads);
  PushPart(const Tensor& tensor, InputSpan<float> grads);
  // grads: [u, dim], for plan.keys() (paramo/key_plan.h).
  PushPart(const KeyPlan& plan, InputSpan<float> grads);

  // The same with the values that the gradients were computed at, for tables
  // with delay compensation; as large as `grads`. Of a key that occurs more
  // than once its first row counts.
  // Errors: INVALID_ARGUMENT  the table has no delay compensation, or the
  //                           job's contributions wait for a round
  PushPart& WithPulled(InputSpan<float> rows) {
    pulled = rows;
    given_pulled = std::move(rows);
    return *this;
  }

  // `grads` are first values instead: rows (blocks) that no push has touched
  // are created with them, others stay as they are. So any number of workers
  // may bring the same ones. Keys without duplicates.
  // Errors: INVALID_ARGUMENT  duplicates; a NaN or an infinity; or the job's
  //                           contributions wait for a round
  PushPart& AsInitial() {
    initial = true;
    return *this;
  }

  // Multiplies the table's learning rate by `scale`, 0 to 1e12, for these
  // gradients. In a round, a row gets the mean scale of its gradients, weighted
  // by examples.
  PushPart& WithLrScale(double scale) {
    lr_scale = scale;
    return *this;
  }

  // Sends a tensor's gradient in compressed form (paramo/compression.h),
  // whatever the call's codec.
  // Errors: INVALID_ARGUMENT     not a tensor's gradient, or another size
  PushPart& Compressed(const PushCompressor& compressor);

  // `grads` are values that overwrite the rows, as in Table::Assign.
  PushPart& AsAssign(const RowState& row_state = {}) {
    kind = Kind::kAssign;
    state = row_state;
    return *this;
  }

  // Removes the rows, as in Table::Delete; `grads` is empty.
  PushPart& AsDelete() {
    kind = Kind::kDelete;
    return *this;
  }

  // `grads` [n] are the rows' new tags. A tag is one number that is stored,
  // copied and deleted with its row, and that no rule uses. It is 0 in a new
  // row, and after an Assign that gives a count.
  // Effects: skips keys without a row, and changes no row's counters.
  // Errors:  INVALID_ARGUMENT     a duplicate key, or a tag that is negative or
  //                               not finite
  PushPart& AsTags() {
    kind = Kind::kTags;
    return *this;
  }

  enum class Kind { kGradient, kAssign, kDelete, kTags };

  std::shared_ptr<const client::TableHandle> handle;
  bool whole = false;  // a tensor: every block, `keys` empty
  std::span<const uint64_t> keys;
  std::span<const float> grads;
  std::span<const float> pulled;  // empty: not sent
  bool initial = false;
  Kind kind = Kind::kGradient;
  double lr_scale = 1;
  RowState state;
  std::shared_ptr<client::ErrorFeedback> feedback;  // the compressor's, or null
  std::shared_ptr<const client::PlannedKeys> plan;  // owns `keys`, or null
  // These keep temporaries alive.
  InputSpan<uint64_t> given_keys;
  InputSpan<float> given_grads;
  InputSpan<float> given_pulled;
};

}  // namespace sdk
}  // namespace paramo
