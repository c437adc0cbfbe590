// Streams the records that recovery found, in one sequential pass over the
// segments and in constant memory.
#pragma once

#include <cstdint>
#include <map>
#include <optional>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/base/ids.h"
#include "server/log/index.h"
#include "server/log/record.h"
#include "server/log/recovery.h"
#include "server/log/stream_reader.h"

namespace paramo {

// Create it before Log::Start, while no segment can be deleted. It keeps a
// segment open until it has passed it, and must be destroyed before Log::Stop.
// It does not refer to the LogRecovery afterwards. Threads: one at a time.
class LogRecoveryReader {
 public:
  // Records [first, last] of one shard; clipped to those that the log has.
  struct Range {
    Lsn first = 0;
    Lsn last = ~Lsn{0};
  };
  using Ranges = std::map<ShardId, Range>;

  LogRecoveryReader(const LogRecovery& recovery, const Ranges& ranges);
  LogRecoveryReader(const LogRecoveryReader&) = delete;
  LogRecoveryReader& operator=(const LogRecoveryReader&) = delete;

  // Advances to the next requested record, in log order and therefore in lsn
  // order within each shard. Returns false after the last one.
  // Errors: DATA_LOSS            a segment has changed since it was checked
  //         FAILED_PRECONDITION  the log has closed or deleted a segment
  //         others               of the disk
  absl::StatusOr<bool> Next();

  // The current record's header, and the record with its checked payload.
  const RecordHeader& header() const { return stream_->header(); }
  absl::StatusOr<Record> Read();
  // Returns no more records of the current record's shard.
  void SkipShard() { cursors_.erase(header().shard); }

  // Bytes of the log passed so far, and from the first record to the log's end.
  uint64_t bytes_done() const;
  uint64_t bytes_total() const { return plan_.end - plan_.start; }

 private:
  struct Cursor {
    Lsn next = 0;
    Lsn last = 0;
    LogReadPlan marks;  // only its voids are set
  };

  absl::Status OpenSegments(const LogRecovery& recovery);

  absl::flat_hash_map<ShardId, Cursor> cursors_;  // of unfinished shards
  LogReadPlan plan_;
  absl::Status opened_;
  std::optional<LogStreamReader> stream_;
  size_t closed_ = 0;  // sources of plan_ that have been passed
};

}  // namespace paramo
