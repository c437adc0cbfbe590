// A summary of the log as it was opened: where the records to replay are, and
// which shards have lost some. Rule 4.1 of the protocol:
//
//   A bad byte is *corruption* when what lay there was promised: below the
//   durable offset (the greatest one that any batch carries; whatever lies
//   before the last segment), or written to a page cache that has survived.
//   Anything else is the tail of a crash and is cut, with all behind it. With
//   that page cache the tail is cut only where the file ends within the
//   last write: a killed process leaves a prefix of it, and nothing else.
//
//   Corruption affects a shard unless its records before and behind it chain
//   (lsn by one, previous_crc), so a shard with none behind it is affected.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "absl/types/span.h"
#include "common/base/ids.h"
#include "server/log/index.h"
#include "server/log/record.h"

namespace paramo {

// The records of one shard that are to be replayed, in lsn order: dense, each
// chained to the one before, without what a truncate or restart made void and
// without the marks themselves. Those of a damaged shard end before the damage.
// The records stay on disk; LogRecoveryReader reads them.
class LogShardRecords {
 public:
  size_t size() const { return size_; }
  bool empty() const { return size_ == 0; }
  // The records are [first_lsn(), end_lsn()).
  Lsn first_lsn() const { return first_lsn_; }
  Lsn end_lsn() const { return first_lsn_ + size_; }
  // No record above this lsn has unlogged bytes.
  Lsn last_unlogged() const { return last_unlogged_; }

  // Where the shard goes on: the next record is last_lsn + 1 and chains to
  // last_crc. Also set when all records are void or a restart came last.
  Lsn last_lsn = 0;
  uint32_t last_crc = 0;
  Epoch last_epoch = 0;        // of the last record or mark
  HistoryId last_history = 0;  // likewise

  // DATA_LOSS when the shard is damaged; says where. Its incarnation has
  // ended: the next thing appended for it is a restart mark.
  absl::Status damage;

 private:
  friend class LogRecoveryBuilder;
  friend class LogRecoveryReader;

  // A place to start reading: a record and the position of its batch.
  struct Seek {
    Lsn lsn;
    uint64_t batch;
  };

  Lsn first_lsn_ = 0;
  size_t size_ = 0;
  Lsn last_unlogged_ = 0;
  std::vector<Seek> seeks_;  // the first record, then one per few MiB of log
  std::vector<LogReadPlan::Void> voids_;
};

// Read-only once made; any thread. Its size does not depend on the number of
// records.
class LogRecovery {
 public:
  // Shards with a record or a mark in the log, by shard id.
  absl::Span<const ShardId> shards() const { return shard_ids_; }
  // An empty one for a shard that is not in the log.
  const LogShardRecords& Shard(ShardId shard) const;

  // OK, or why `shard` is damaged. A shard without a trace in the log is
  // damaged when there is corruption: it may have been all that was lost.
  absl::Status DamageOf(ShardId shard) const;

  // Each place that was bad and promised, for people; empty is good.
  absl::Span<const std::string> corruptions() const { return corruptions_; }
  // The tail that was cut, for people; "" when there was none.
  const std::string& cut() const { return cut_; }
  // Whether unsynced records of the last run may be gone without a trace, as
  // after a power loss or the failure of a volume.
  bool may_lack_unsynced() const { return may_lack_unsynced_; }
  // The boot id of the last run, if its own exit stamp proves that the log has
  // all that it acknowledged.
  const std::optional<std::string>& final_boot_id() const {
    return final_boot_id_;
  }

  uint64_t position() const { return position_; }  // end of the good stream
  uint64_t durable() const { return durable_; }    // all below was promised
  uint64_t bytes() const { return bytes_; }        // read
  size_t records() const { return records_; }      // that checked out

 private:
  friend class LogRecoveryBuilder;
  friend class LogRecoveryReader;

  // The log owns the file, and may delete it once its records are released.
  struct Segment {
    SegmentName name;
    std::weak_ptr<LogFile> file;
  };

  absl::flat_hash_map<ShardId, LogShardRecords> by_shard_;
  const LogShardRecords none_{};
  std::vector<ShardId> shard_ids_;
  std::vector<std::string> corruptions_;
  std::string last_corruption_;  // that may have held records
  std::string cut_;
  bool may_lack_unsynced_ = false;
  std::optional<std::string> final_boot_id_;
  uint64_t position_ = 0;
  uint64_t durable_ = 0;
  uint64_t bytes_ = 0;
  size_t records_ = 0;
  std::vector<Segment> segments_;
  std::vector<LogRange> bad_;
};

}  // namespace paramo
