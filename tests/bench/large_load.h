// The client of `paramo bench large`: its tables, its pushes and its probe.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <future>
#include <memory>
#include <random>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "paramo/cluster.h"

namespace paramo::bench::large {

// Adagrad tables of equal size. Every push has keys of each of them.
struct TableShape {
  uint64_t rows = 0;  // of all tables together
  uint32_t dim = 0;
  uint32_t tables = 1;
  uint64_t memory_budget = 0;  // bytes of all tables together; 0 is no budget

  // Of float32 rows: a 32-byte header, the value and its square sums.
  double Bytes() const { return static_cast<double>(rows) * (32 + 8.0 * dim); }
};

enum class KeyOrder {
  kFill,  // every key once
  kUniform,
  kZipf,  // with exponent 1
};

// One acknowledged push.
struct Answer {
  double at_seconds = 0;  // since the start of its run
  double wait_seconds = 0;
  double keys = 0;
};

// Keeps four pushes of 8,192 keys in flight from a thread of its own.
// Threads: one, besides that thread.
class PushLoad {
 public:
  // Connects and creates the tables.
  static absl::StatusOr<std::unique_ptr<PushLoad>> Create(
      const std::string& address, const TableShape& shape);
  // Abandons the calls in flight.
  ~PushLoad();

  Cluster& client() { return *client_; }

  // Starts a run. It ends after Drain, an error, or the last key of kFill.
  void Start(KeyOrder order);
  // Sends no more pushes.
  void Drain() { draining_ = true; }
  bool Ended() const;
  // Once Ended: the answers of the run in their order, or its first error.
  absl::StatusOr<std::vector<Answer>> TakeAnswers() { return run_.get(); }

  // Pulls the same sample of rows at every call into probed(), which holds
  // them once the future is ready. Not during a run.
  Future<Status> ProbeAsync();
  const std::vector<float>& probed() const { return probed_; }

 private:
  static constexpr size_t kPushesInFlight = 4;

  struct Slot {
    std::vector<uint64_t> keys;
    size_t count = 0;  // of `keys` in use
    absl::Time sent;
    Future<Result<PushAck>> ack;
  };

  explicit PushLoad(const TableShape& shape);
  uint64_t RowsOf(size_t table) const;
  size_t KeysPerTable() const;
  absl::StatusOr<std::vector<Answer>> Run(KeyOrder order);
  // Sends push number `number` of a run. False if it would have no keys.
  bool Send(KeyOrder order, uint64_t number, Slot& slot);

  const TableShape shape_;
  // Calls borrow these buffers, so they are destroyed after `client_`.
  std::vector<float> gradients_;
  std::array<Slot, kPushesInFlight> slots_;
  std::vector<uint64_t> probe_keys_;
  std::vector<float> probed_;

  std::mt19937_64 random_{1};
  std::unique_ptr<Cluster> client_;
  std::vector<Table> tables_;
  std::atomic<bool> draining_{false};
  std::atomic<bool> abandoned_{false};
  std::future<absl::StatusOr<std::vector<Answer>>> run_;
};

// The SDK's status as an absl::Status with the same code.
absl::Status FromSdk(const Status& status);

}  // namespace paramo::bench::large
