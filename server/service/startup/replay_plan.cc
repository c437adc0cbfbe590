#include "server/service/startup/replay_plan.h"

#include <algorithm>
#include <span>
#include <string>
#include <utility>

#include "common/base/status.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/log/recovery_reader.h"

namespace paramo {
namespace {

using Plans = std::vector<ShardReplayPlan>;

constexpr uint64_t kReportEveryBytes = uint64_t{4} << 20;

// Of a record that was stored with the state (Shard::SaveTail).
RecordHeader StoredHeader(const std::string& bytes) {
  RecordHeader header;
  bytes.copy(reinterpret_cast<char*>(&header), sizeof(header));
  return header;
}

std::vector<Record> StoredRecords(const v1::ShardState& state) {
  std::vector<Record> records;
  records.reserve(state.tail_size());
  for (const std::string& bytes : state.tail()) {
    const size_t payload = std::min(bytes.size(), sizeof(RecordHeader));
    records.push_back(
        {StoredHeader(bytes), Rope::FromString(bytes.substr(payload))});
  }
  return records;
}

bool HasRecord(const v1::ShardState& state, const RecordHeader& header) {
  const Lsn at = header.lsn - state.lsn() - 1;
  return at < static_cast<Lsn>(state.tail_size()) &&
         StoredHeader(state.tail(static_cast<int>(at))).crc32c == header.crc32c;
}

const v1::ShardState& StateOf(std::span<const v1::ShardState* const> states,
                              ShardId shard) {
  return shard < states.size() && states[shard] != nullptr
             ? *states[shard]
             : v1::ShardState::default_instance();
}

// Whether the log has every record from the state to the hint, and the hint is
// beyond the records that were stored with the state.
bool MayStream(const LogShardRecords& records, const v1::ShardState& state,
               const CommitHint& hint) {
  return records.damage.ok() && !records.empty() &&
         records.first_lsn() <= state.lsn() + 1 &&
         hint.lsn > state.lsn() + state.tail_size() &&
         hint.lsn < records.end_lsn();
}

// The log is newer than the records stored with the state, but may lack rows.
void AddToTail(Record record, ShardReplayPlan& plan) {
  std::vector<Record>& tail = plan.tail;
  const Lsn at = record.lsn() - plan.stored_lsn - 1;
  if (!plan.streams() && at < tail.size()) {
    if (tail[at].header.crc32c == record.header.crc32c) return;
    tail.resize(at);
  }
  tail.push_back(std::move(record));
}

absl::Status ReadTails(const LogRecovery& recovery,
                       const std::vector<ShardId>& shards, Plans& plans,
                       StartupProgress& progress) {
  LogRecoveryReader::Ranges ranges;
  for (const ShardId shard : shards) {
    const ShardReplayPlan& plan = plans[shard];
    ranges[shard].first = std::max(plan.stored_lsn, plan.committed.lsn) + 1;
  }
  LogRecoveryReader reader(recovery, ranges);
  for (uint64_t report_at = 0;;) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next());
    if (!more) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(Record record, reader.Read());
    AddToTail(std::move(record), plans[reader.header().shard]);
    if (reader.bytes_done() < report_at) continue;
    report_at = reader.bytes_done() + kReportEveryBytes;
    progress.Set("reading the end of the log", reader.bytes_done(),
                 reader.bytes_total());
  }
}

// The record after the hinted one names its crc, as does the end of the log.
bool HintMatches(const LogShardRecords& records, const ShardReplayPlan& plan) {
  return plan.committed.crc == (plan.tail.empty()
                                    ? records.last_crc
                                    : plan.tail.front().header.previous_crc);
}

ShardReplayPlan PlanWithoutHint(const v1::ShardState& state) {
  ShardReplayPlan plan;
  plan.stored_lsn = state.lsn();
  plan.tail = StoredRecords(state);
  return plan;
}

}  // namespace

absl::StatusOr<Plans> PlanReplay(const LogRecovery& recovery,
                                 std::span<const v1::ShardState* const> states,
                                 const CommitHints& hints,
                                 const std::set<ShardId>& skipped,
                                 StartupProgress& progress) {
  Plans plans(states.size());
  std::vector<ShardId> shards;
  for (ShardId shard = 0; shard < plans.size(); ++shard) {
    if (skipped.contains(shard)) continue;
    shards.push_back(shard);
    const v1::ShardState& state = StateOf(states, shard);
    const LogShardRecords& records = recovery.Shard(shard);
    ShardReplayPlan& plan = plans[shard] = PlanWithoutHint(state);
    const auto hint = hints.find(shard);
    if (hint != hints.end() && MayStream(records, state, hint->second)) {
      plan.committed = hint->second;
      plan.stored_records = std::exchange(plan.tail, {});
      plan.end = {records.last_lsn, records.last_crc, records.last_epoch};
    }
  }
  PARAMO_RETURN_IF_ERROR(ReadTails(recovery, shards, plans, progress));

  std::erase_if(shards, [&](ShardId shard) {
    return !plans[shard].streams() ||
           HintMatches(recovery.Shard(shard), plans[shard]);
  });
  for (const ShardId shard : shards) {
    plans[shard] = PlanWithoutHint(StateOf(states, shard));
  }
  PARAMO_RETURN_IF_ERROR(ReadTails(recovery, shards, plans, progress));
  return plans;
}

absl::StatusOr<std::set<ShardId>> FindIncompleteShards(
    const LogRecovery& recovery,
    std::span<const v1::ShardState* const> states) {
  std::set<ShardId> incomplete;
  LogRecoveryReader::Ranges ranges;
  for (const ShardId shard : recovery.shards()) {
    ranges[shard] = {StateOf(states, shard).lsn() + 1,
                     recovery.Shard(shard).last_unlogged()};
  }
  LogRecoveryReader reader(recovery, ranges);
  for (;;) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next());
    if (!more) return incomplete;
    const RecordHeader& header = reader.header();
    if (header.unlogged > 0 &&
        !HasRecord(StateOf(states, header.shard), header)) {
      incomplete.insert(header.shard);
      reader.SkipShard();
    }
  }
}

}  // namespace paramo
