// Makes a LogRecovery out of segments, in stream order: decides what is
// corruption and what is a tail to cut, and follows every shard's chain.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/types/span.h"
#include "server/log/disk.h"
#include "server/log/index.h"
#include "server/log/recovery.h"
#include "server/log/scan.h"

namespace paramo {

// One Open's. Fills `index` on the way.
class LogRecoveryBuilder {
 public:
  using Released = absl::flat_hash_map<ShardId, Lsn>;

  LogRecoveryBuilder(const Released& released, LogIndex& index)
      : released_(released), index_(index) {}

  // Something between what was added before and what comes next is not there.
  void AddMissing(LogRange range, const char* what);
  // Records before or after those of the segments are gone.
  void AddLoss(uint64_t position, const std::string& what);
  // One that was all there up to `end`: it was synced before its successor was
  // made, or the buffer says so.
  void AddPromised(const SegmentName& name, const SegmentScan& scan,
                   uint64_t end);
  // The newest, when nobody says where it ends. `cache_kept`: its writer's
  // unsynced writes have survived.
  void AddNewest(const SegmentName& name, const SegmentScan& scan,
                 bool cache_kept);
  // See LogRecovery::may_lack_unsynced.
  void NoteLostWrites() { recovery_->may_lack_unsynced_ = true; }
  // See LogRecovery::final_boot_id.
  void NoteFinal(absl::string_view boot_id) {
    recovery_->final_boot_id_ = std::string(boot_id);
  }
  // Precedes AddPromised or AddNewest of a segment with `bytes` bytes.
  void AddSegment(const SegmentName& name, std::shared_ptr<LogFile> file,
                  uint64_t bytes);

  // The end of the stream so far.
  uint64_t position() const { return recovery_->position(); }

  // Once, at the end.
  std::unique_ptr<LogRecovery> Finish();

 private:
  struct State {
    bool seen = false;
    size_t corruptions = 0;  // before its last record
  };

  // Records and bad ranges below `end`, in order.
  void Walk(const SegmentName& name, const SegmentScan& scan, uint64_t end);
  void OnCorruption(LogRange range, const std::string& what);
  void OnRecord(const ScannedRecord& record);
  void OnMark(const ScannedRecord& record, const RecordHeader& header,
              LogShardRecords& shard, State& state);
  bool ChainsToMark(const ScannedRecord& mark, const RecordHeader& header);
  std::string WhyBroken(const RecordHeader& header,
                        const LogShardRecords& shard, const State& state) const;
  void Damage(LogShardRecords& shard, ShardId id, const std::string& how);

  const Released& released_;
  LogIndex& index_;
  std::unique_ptr<LogRecovery> recovery_ = std::make_unique<LogRecovery>();
  absl::flat_hash_map<ShardId, State> states_;
  size_t corruptions_ = 0;  // that may have held records
};

}  // namespace paramo
