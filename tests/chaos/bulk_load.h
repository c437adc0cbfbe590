// Requests above a table's memory budget. One thread pushes to, assigns,
// deletes and pulls a quarter of a mostly evicted table at a time, and compares
// what it pulls with a model.
#pragma once

#include <array>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <thread>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/synchronization/notification.h"
#include "common/base/mutex.h"
#include "common/base/random.h"
#include "paramo/cluster.h"
#include "tests/chaos/bulk_model.h"
#include "tests/chaos/ledger.h"

namespace paramo::chaos {

inline constexpr uint64_t kBulkRows = 4096;

// Owns a thread, which Stop or the destructor joins. Threads: one.
class BulkLoad {
 public:
  // Creates and fills the table.
  static absl::StatusOr<std::unique_ptr<BulkLoad>> Start(
      const std::string& addresses, const std::string& durability,
      uint64_t seed);
  ~BulkLoad() { Stop(); }
  void Stop();

  // Pauses the thread, fills the table and calls `await_eviction`. Then sends
  // each kind of request to another quarter, and pulls all rows.
  // Errors: of `await_eviction`, or of the first request that fails
  absl::Status SendEachToEvictedRows(
      const std::function<absl::Status()>& await_eviction);
  absl::Status PullAll();

  History history() const;
  // DATA_LOSS once a pull has returned a value that the model excludes.
  absl::Status status() const;

 private:
  static constexpr size_t kQuarters = 4;

  BulkLoad(std::string addresses, uint64_t seed);
  void Loop();
  absl::Status Connect() ABSL_EXCLUSIVE_LOCKS_REQUIRED(turn_);
  absl::Status SendToAll(BulkRequest request)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(turn_);
  absl::Status Send(BulkRequest request, size_t quarter)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(turn_);

  const std::string addresses_;

  Mutex turn_ ABSL_ACQUIRED_BEFORE(mu_);  // held during a request
  BitGen random_ ABSL_GUARDED_BY(turn_);
  std::unique_ptr<Cluster> cluster_ ABSL_GUARDED_BY(turn_);
  std::optional<Table> table_ ABSL_GUARDED_BY(turn_);  // empty: connect again
  std::array<PossibleValues, kQuarters> model_ ABSL_GUARDED_BY(turn_);

  mutable Mutex mu_;
  History history_ ABSL_GUARDED_BY(mu_);
  absl::Status status_ ABSL_GUARDED_BY(mu_);

  absl::Notification stopping_;
  std::thread thread_;
};

}  // namespace paramo::chaos
