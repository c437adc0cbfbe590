// A table of rows by key: pull rows, push gradients.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paramo/future.h"
#include "paramo/input_span.h"
#include "paramo/options.h"
#include "paramo/rows.h"
#include "paramo/spec.h"
#include "paramo/status.h"
#include "paramo/topk.h"

namespace paramo {

namespace client {
class Core;
struct TableHandle;
}  // namespace client

inline namespace sdk {

// A handle: cheap to copy. Once its Cluster is destroyed, its calls fail with
// FAILED_PRECONDITION. Threads: any.
class Table {
 public:
  // As the catalogue had it when the table was opened.
  const TableInfo& info() const;
  const std::string& name() const { return info().spec.name; }
  uint32_t dim() const { return info().spec.dim; }

  // Fetches rows. A missing row answers the table's initial value and is not
  // created.
  //
  // Shapes:  keys [n] u64, any order, duplicates answered each;
  //          rows [n, dim] f32 row-major, written. Sorted keys are faster.
  // Effects: on an error the contents of `rows` are unspecified.
  // Errors:  INVALID_ARGUMENT   rows.size() != n * dim
  //          NOT_FOUND          the table was dropped
  //          DEADLINE_EXCEEDED  with what it was waiting for
  // Threads: any. Blocks up to the deadline.
  // Cost:    one request per server (more above 4 MiB), one copy of the rows.
  Status Pull(std::span<const uint64_t> keys, std::span<float> rows,
              const PullOptions& options = {}) const;

  // As Pull, but returns the rows, [n, dim]. It copies the keys, and so borrows
  // nothing.
  Result<std::vector<float>> PullRows(std::span<const uint64_t> keys,
                                      const PullOptions& options = {}) const;
  Future<Result<std::vector<float>>> PullRowsAsync(
      std::span<const uint64_t> keys, const PullOptions& options = {}) const;

  // Applies one gradient per key.
  //
  // Shapes:  keys [n] u64, any order; grads [n, dim] f32 row-major. Gradients
  //          of the same key are summed, in the order given, and applied once.
  // Effects: exactly once per shard, whatever is retried. Not atomic over
  //          shards: an error may leave other shards applied, and
  //          Status::applied() says which case it is.
  // Errors:  INVALID_ARGUMENT    sizes; or NaN/Inf under policy kReject
  //          NOT_FOUND           the table was dropped
  //          FAILED_PRECONDITION the session is over (expired or fenced)
  //          DEADLINE_EXCEEDED   applied() is kNo when nothing was sent, else
  //                              kUnknown: 0 or 1 times, never twice
  // Threads: any. Blocks up to the deadline.
  Result<PushAck> Push(std::span<const uint64_t> keys,
                       std::span<const float> grads,
                       const PushOptions& options = {}) const;

  // Pushes, then pulls in the same messages: on every shard the pull sees the
  // push. The two key lists may differ.
  Result<PushAck> PushPull(std::span<const uint64_t> push_keys,
                           std::span<const float> grads,
                           std::span<const uint64_t> pull_keys,
                           std::span<float> rows,
                           const PushOptions& options = {}) const;

  // The same without waiting. The call owns temporary and moved containers.
  // Other arrays are borrowed: they must stay valid, and those that are
  // read unchanged, until the future is ready; it is at the latest at the
  // deadline. Pushes of one thread reach each shard in the order made; a pull
  // need not see a push that has not been answered. The first push of a
  // Cluster opens its session, and waits for the coordinator to do so.
  Future<Status> PullAsync(InputSpan<uint64_t> keys, std::span<float> rows,
                           const PullOptions& options = {}) const;
  Future<Result<PushAck>> PushAsync(InputSpan<uint64_t> keys,
                                    InputSpan<float> grads,
                                    const PushOptions& options = {}) const;
  Future<Result<PushAck>> PushPullAsync(InputSpan<uint64_t> push_keys,
                                        InputSpan<float> grads,
                                        InputSpan<uint64_t> pull_keys,
                                        std::span<float> rows,
                                        const PushOptions& options = {}) const;

  // Overwrites or creates rows, bit for bit, whatever the table's rule and
  // codec. A table with 16-bit storage rounds the values to the nearest.
  // For an asynchronous call, see PushPart::AsAssign.
  //
  // Shapes:  keys [n] u64, any order; values [n, dim] f32 row-major.
  // Effects: logged and exactly once, as Push; never waits for a round.
  // Errors:  INVALID_ARGUMENT     sizes, a duplicate key, a NaN, an infinity
  //                               or a value outside the range of the storage
  //          others as Push
  Result<PushAck> Assign(std::span<const uint64_t> keys,
                         std::span<const float> values,
                         const RowState& state = {},
                         const PushOptions& options = {}) const;

  // Removes rows with their optimizer state and admission counts. Missing and
  // duplicate keys are ignored. Effects and errors: as Assign.
  Result<PushAck> Delete(std::span<const uint64_t> keys,
                         const PushOptions& options = {}) const;

  // Pull with optimizer state and counters, always in f32. A missing row has
  // its initial value and zero state.
  Result<RowBatch> Read(std::span<const uint64_t> keys,
                        const PullOptions& options = {}) const;

  // Iterates over all rows, evicted ones included, always in f32.
  RowScanner Scan(const ScanOptions& options = {}) const;

  // Finds the k best rows for each query, exactly, on the servers. Evicted rows
  // are candidates; keys that were never written or await admission are not.
  // The search is not a snapshot: a row that exists the whole time is scored
  // with a value that it had during the call. It continues across failovers.
  //
  // Shapes:  queries [q, dim] f32 row-major. k is 1 to 4,096, q is at most
  //          4,096, and q * max(k, dim) is at most 524,288.
  // Errors:  INVALID_ARGUMENT     sizes, a limit, a NaN or an infinity
  //          RESOURCE_EXHAUSTED   a server was busy with other searches until
  //                               the deadline
  //          CANCELLED            see TopKOptions::cancelled
  //          others as Pull
  // Cost:    O(rows * dim * q), on one core of each server.
  Result<TopKRows> TopK(std::span<const float> queries, size_t k,
                        const TopKOptions& options = {}) const;

  // One key per shard, in shard order. A worker pulls them through its Job to
  // wait until the previous round is applied to the whole table.
  std::vector<uint64_t> KeyPerShard() const;

 private:
  friend class client::Core;
  friend class KeyPlan;
  friend struct PullPart;
  friend struct PushPart;
  explicit Table(std::shared_ptr<const client::TableHandle> handle)
      : handle_(std::move(handle)) {}

  std::shared_ptr<const client::TableHandle> handle_;  // shared by copies
};

}  // namespace sdk
}  // namespace paramo
