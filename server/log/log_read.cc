// Reading records back for a peer, while others append.
#include <algorithm>
#include <cstring>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "server/log/log.h"
#include "server/log/stream_reader.h"

namespace paramo {

// Returns when the record is written, if it has been appended.
void Log::WaitWritten(ShardId shard, Lsn lsn) {
  const auto is_appended = [&] {
    mu_.AssertHeld();
    const auto chain = chains_.find(shard);
    return chain != chains_.end() && chain->second.lsn >= lsn;
  };
  while (failure_.ok() && out_of_space_.ok() && is_appended() &&
         index_.Last(shard) < lsn) {
    if (batch_ != nullptr) batch_->waited = true;
    work_.NotifyOne();
    written_.Wait(mu_);
  }
}

uint64_t Log::BytesFrom(ShardId shard, Lsn from) const {
  MutexLock lock(mu_);
  const auto plan = index_.Plan(shard, from, stats_.position);
  return plan.ok() && plan->has_value() ? (*plan)->end - (*plan)->start : 0;
}

absl::StatusOr<std::vector<Record>> Log::Read(ShardId shard, Lsn from,
                                              size_t bytes_max) {
  std::optional<LogReadPlan> plan;
  {
    MutexLock lock(mu_);
    WaitWritten(shard, from);
    if (!out_of_space_.ok() && index_.Last(shard) < from) {
      return absl::OutOfRangeError("the record is waiting for disk space");
    }
    PARAMO_ASSIGN_OR_RETURN(plan, index_.Plan(shard, from, stats_.position));
    const auto released = released_.find(shard);
    if (!plan.has_value() && released != released_.end() &&
        from <= released->second) {
      return absl::OutOfRangeError(
          absl::StrCat("lsn ", from, " of shard ", shard,
                       " was cut away before this log "
                       "was opened; send a checkpoint"));
    }
  }
  std::vector<Record> records;
  if (!plan.has_value()) return records;

  const size_t limit = std::min(bytes_max, kLogReadBytesMax);
  size_t bytes = 0;
  Lsn next = from;
  LogStreamReader reader(*plan);
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next());
    if (!more) break;
    const RecordHeader& header = reader.header();
    if (header.shard != shard || IsMark(header) || header.lsn < from ||
        plan->IsVoid(reader.position(), header.lsn)) {
      continue;
    }
    if (header.lsn != next) break;  // behind damage, or a restart came since
    if (header.unlogged > 0 ||
        header.kind == static_cast<uint16_t>(RecordKind::kLoss)) {
      if (!records.empty()) break;
      return absl::OutOfRangeError(
          absl::StrCat("lsn ", from, " of shard ", shard,
                       " does not tell all that it did; send a checkpoint"));
    }
    const size_t record_bytes = LoggedBytes(header);
    if (!records.empty() && bytes + record_bytes > limit) break;
    bytes += record_bytes;
    PARAMO_ASSIGN_OR_RETURN(Rope payload, reader.ReadPayload());
    records.push_back({header, std::move(payload)});
    ++next;
    if (bytes >= limit) break;  // the next one may be far behind
  }
  if (!records.empty()) return records;
  return absl::DataLossError(absl::StrCat("lsn ", from, " of shard ", shard,
                                          " is not where the log has it"));
}

}  // namespace paramo
