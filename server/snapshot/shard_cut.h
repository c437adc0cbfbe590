// One shard's part in agreeing on a cut.
#pragma once

#include <map>
#include <memory>
#include <vector>

#include "absl/container/flat_hash_set.h"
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

  // Starts the attempt's hold, or changes its limits. Several attempts may hold
  // the shard at once.
  void Hold(uint64_t attempt, std::shared_ptr<const CutLimits> limits);
  void Release(uint64_t attempt);

  // The cluster state in force; with a scope, the newest that was in force at
  // one of these calls. 0 while records that were appended before the hold are
  // unapplied, because Report would miss them.
  uint64_t SettledVersion(uint64_t attempt);
  // Merges the shard's sessions, jobs and untracked tables into `reply`. The
  // plan's attempt must hold the shard. With `wanted`, it leaves out the idle
  // sessions that are not in that set.
  using SessionFilter = absl::flat_hash_set<SessionId>;
  void Report(const v1::CapturePlan& plan, v1::HoldReply& reply,
              const SessionFilter* wanted = nullptr) const;

  // Starts a capture of each planned table and appends it to `tables`. It skips
  // a dropped table if the request says so.
  // Errors: ABORTED  the shard's last report no longer holds
  absl::Status Cut(const v1::CutRequest& request,
                   const std::shared_ptr<Spool>& spool,
                   std::vector<CapturedTable>& tables, v1::CutReply& reply);

 private:
  struct Held {
    std::shared_ptr<const CutLimits> limits;  // shared by the server's shards
    Lsn last_before = 0;
    uint64_t version = 0;  // the last result of SettledVersion
  };

  void ApplyHolds();
  void ReportSessions(const CutLimits& limits, const SessionFilter* wanted,
                      v1::HoldReply& reply) const;
  bool Tracks(TableId table, Lsn since) const;
  CapturedTable Capture(TableShard& table, LsnRange range,
                        const std::shared_ptr<Spool>& spool);

  Shard& shard_;
  std::map<uint64_t, Held> holds_;  // by attempt
  std::map<TableId, std::weak_ptr<TableTracker>> trackers_;
};

}  // namespace paramo
