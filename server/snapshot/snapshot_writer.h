// Writes one server's share of a snapshot to the blob store, or its share of a
// copy to staging tables.
#pragma once

#include <atomic>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <thread>
#include <vector>

#include "common/base/mutex.h"
#include "common/blob/interruptible_store.h"
#include "common/clock/cpu_share.h"
#include "common/snapshot/chunk.h"
#include "server/copy/table_sink.h"
#include "server/shard/shard.h"
#include "server/snapshot/capture_reader.h"

namespace paramo {
namespace v1 {
class PollReply;
}

// Starts its threads when constructed and joins them when destroyed. Whatever
// the outcome, it finishes all the captures it was given. Threads: any.
class SnapshotWriter {
 public:
  struct Source {
    Shard* shard = nullptr;
    Epoch term = 0;  // at the cut
  };
  struct Options {
    StoreInterrupter::OpenStore open_store;
    uint64_t snapshot_id = 0;
    // By source. If there are any, they take the place of the store.
    std::map<TableId, TableSink::Target> copies;
    OwnCluster cluster;
    std::map<ShardId, Source> shards;
    std::vector<CapturedTable> tables;
    // Set if a dropped table is skipped; holds those that the cut did not find.
    std::optional<std::set<TableId>> dropped;
    std::shared_ptr<Spool> spool;  // shared with the captures
    const ShardCounters* counters = nullptr;
    CpuShare* cpu_share = nullptr;
  };

  explicit SnapshotWriter(Options options);
  ~SnapshotWriter();

  // Asks the threads to stop, without waiting for them. They stop within about
  // a second even if the store hangs.
  void Cancel();
  bool finished() const;
  // Waits up to `timeout` for the end, then reports the progress.
  // Errors: ABORTED  cancelled, a shard moved, or a table was dropped and
  //                  `dropped` is not set
  //         those of ReadCapture, BlobStore and TableSink
  absl::Status Poll(absl::Duration timeout, v1::PollReply& reply);

 private:
  struct Layer {
    std::vector<Chunk> rows;
    std::vector<Chunk> deletions;
  };

  void Run();
  absl::Status WriteTables(BlobStore& store);
  absl::Status CopyTables();
  const CapturedTable* TakeNext();
  absl::Status ReadRows(const CapturedTable& table, EmitRecords emit);
  absl::Status RunStep(const CapturedTable& table, CaptureStep step);
  bool TrySkip(const CapturedTable& table, const absl::Status& failure);
  absl::Status Pause(absl::Duration time);
  void Fail(const absl::Status& status);

  Options options_;  // constant while the writing threads run
  const StoreInterrupter interrupter_;

  // Independent counters; they order nothing.
  std::atomic<size_t> next_{0};  // in options_.tables
  std::atomic<uint64_t> rows_done_{0};
  std::atomic<uint64_t> bytes_written_{0};

  mutable Mutex mu_;
  CondVar changed_;
  absl::Status error_ ABSL_GUARDED_BY(mu_);
  bool finished_ ABSL_GUARDED_BY(mu_) = false;
  std::map<TableId, Layer> layers_ ABSL_GUARDED_BY(mu_);
  std::set<TableId> dropped_ ABSL_GUARDED_BY(mu_) =
      options_.dropped.value_or(std::set<TableId>());

  std::thread thread_;
};

}  // namespace paramo
