// Tells the coordinator how much space this server has, and which copies of
// shards use it (docs/internals/placement.md).
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <string>

#include "common/base/mutex.h"
#include "common/base/periodic_thread.h"

namespace paramo {
namespace v1 {
class HeartbeatRequest;
class StorageReport;
}  // namespace v1

class CopyMeter;
class DiskGuard;
class Log;
class RowStore;
class ShardHost;
struct DiskSpace;

// Returns the bytes that the rows in `data_dir` may take: the space that is
// free or holds rows or log, less a reserve and the log's share. Files of other
// programs lower the result.
// Cost: one system call for each file of rows and log.
uint64_t MeasureRowCapacity(const std::string& data_dir,
                            const DiskGuard& guard);
// The same for a disk of whose free space `promised_bytes` will soon be taken.
uint64_t MeasureRowCapacity(const std::string& data_dir, const DiskSpace& disk,
                            uint64_t promised_bytes);

// Measures once a second on its own thread, because a disk may hang. While
// space is short, it also makes the store and the log give up what they can.
// Threads: any.
class StorageReporter {
 public:
  // All referenced objects outlive the reporter.
  struct Context {
    std::string data_dir;
    uint64_t memory_bytes;  // for rows
    const DiskGuard& disk;
    const ShardHost& shards;
    const CopyMeter& copies;
    Log& log;
    RowStore& rows;
    std::function<void()> beat_now;
  };

  explicit StorageReporter(Context context);
  ~StorageReporter();

  // The shards have been given a cluster state. The next heartbeat repeats the
  // report, because the state may come from a new coordinator.
  void OnState(bool needs_room);
  // Adds the report if one is due. Does not block.
  void Fill(v1::HeartbeatRequest& beat);

 private:
  // Returns false until every copy has been sampled.
  bool TryMeasure();
  bool TryAddCopies(v1::StorageReport& report) const;

  const Context context_;
  std::deque<uint64_t> capacities_;  // the latest; used by the thread only

  Mutex mu_;
  bool has_state_ ABSL_GUARDED_BY(mu_) = false;
  bool needs_room_ ABSL_GUARDED_BY(mu_) = false;
  bool is_due_ ABSL_GUARDED_BY(mu_) = false;
  std::unique_ptr<v1::StorageReport> report_ ABSL_GUARDED_BY(mu_);

  PeriodicThread thread_;
};

}  // namespace paramo
