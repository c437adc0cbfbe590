// Sends snapshot records to a table in pipelined batches.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "absl/status/status.h"
#include "paramo/cluster.h"

namespace paramo::client {

class Session;

// Call Flush between deletions and rows. Errors: those of Table::Assign.
// Threads: one.
class RowLoader {
 public:
  struct Options {
    uint32_t age_seconds = 0;  // added to each row's time of last use
    uint32_t now_seconds = 0;  // since 1970; the age moves no row beyond it
    bool moments = true;       // false gives the rows new optimizer state
    size_t batches = 4;        // of 4 MiB, being filled or in flight
    std::shared_ptr<Session> session = {};  // null means the connection's own
    // Polled while the loader waits for the servers. An error ends the wait.
    std::function<absl::Status()> check = {};
  };

  RowLoader(Cluster& cluster, const Table& table, Options options);
  // Waits for the requests that still use the buffers.
  ~RowLoader();
  RowLoader(const RowLoader&) = delete;
  RowLoader& operator=(const RowLoader&) = delete;

  absl::Status AddRow(const char* record);
  absl::Status AddDeletion(const char* record);
  // Returns once everything added is acknowledged.
  absl::Status Flush();

 private:
  struct Batch {
    RowBatch rows;  // only keys for deletions
    std::vector<uint64_t> tagged_keys;
    std::vector<float> tags;
    std::optional<Future<Result<PushAck>>> pending;
  };

  // Sends the current batch and waits until the next one is free.
  absl::Status Rotate();

  Cluster& cluster_;
  const Table table_;
  const size_t dim_;
  const size_t slot_floats_;
  const size_t batch_rows_;
  const Options options_;
  std::vector<Batch> batches_;
  size_t current_ = 0;
};

}  // namespace paramo::client
