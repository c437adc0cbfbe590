// One shard's part in agreeing on a cut.
#pragma once

#include <map>
#include <memory>
#include <vector>

#include "server/shard/shard.h"
#include "server/snapshot/capture_reader.h"
#include "server/snapshot/table_tracker.h"

namespace paramo {
namespace v1 {
class CapturePlan;
class CutReply;
class CutRequest;
class HoldReply;
}  // namespace v1

// Lives as long as the server. Threads: the shard's strand.
class ShardCut {
 public:
  explicit ShardCut(Shard& shard) : shard_(shard) {}

  // Starts the hold, or changes its limits.
  void Hold(std::shared_ptr<const CutLimits> limits);
  void Release();

  // The cluster state in force. 0 while records that were appended before the
  // hold are unapplied, because Report would miss them.
  uint64_t SettledVersion() const;
  // Merges the shard's sessions, jobs and untracked tables into `reply`.
  void Report(const v1::CapturePlan& plan, v1::HoldReply& reply) const;

  // Starts a capture of each planned table and appends it to `tables`.
  // Errors: ABORTED  the shard's last report no longer holds
  absl::Status Cut(const v1::CutRequest& request,
                   const std::shared_ptr<Spool>& spool,
                   std::vector<CapturedTable>& tables, v1::CutReply& reply);

 private:
  bool Tracks(TableId table, Lsn since) const;
  CapturedTable Capture(TableShard& table, LsnRange range,
                        const std::shared_ptr<Spool>& spool);

  Shard& shard_;
  bool held_ = false;
  Lsn last_before_hold_ = 0;
  std::map<TableId, std::weak_ptr<TableTracker>> trackers_;
};

}  // namespace paramo
