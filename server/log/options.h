// The settings of a log.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "server/log/disk.h"
#include "server/log/recovery.h"

namespace paramo {

struct LogOptions {
  std::string path;         // of its own; made when it does not exist
  std::string mark_path;    // outside `path` (mark.h); empty: no mark
  bool existed = false;     // so an empty directory is a loss, mark or not
  LogDisk* disk = nullptr;  // PosixLogDisk() when null; outlives the log
  uint64_t cluster_id = 0;
  uint32_t server_id = 0;
  uint64_t incarnation = 0;  // of the server that opens the log now
  std::string boot_id;       // KernelBootId() when empty
  uint64_t run = 0;          // set by Open, if the log has exit stamps
  // Per shard, the last lsn that is needed no more (its rows are stored). A
  // first record above the next one then counts as damage. Also Release()s.
  absl::flat_hash_map<ShardId, Lsn> released;
  size_t segment_bytes = kLogSegmentBytesDefault;  // a batch may go beyond
  size_t buffer_bytes = kLogBufferBytesDefault;    // appended, not written yet
  size_t kept_bytes = kLogKeptBytes;  // of these, what outlives the process
  uint64_t bytes_max = ~uint64_t{0};  // of all segments; then there is no room
  bool keep_all = false;  // Release cuts nothing: whole logs, for proofs
  // Called by Open as it checks the segments, with the bytes checked so far and
  // the bytes of all segments. May be null.
  std::function<void(uint64_t checked, uint64_t total)> on_progress;
  // Called by Open before it begins a segment and resets the mark, after which
  // the next Open may not find the same loss again. May be null.
  std::function<absl::Status(const LogRecovery&)> on_recovered;
  // Called by the writer after each attempt that found the disk full, about 20
  // times a second. Must not block. May be null.
  std::function<void()> on_out_of_space;
};

}  // namespace paramo
