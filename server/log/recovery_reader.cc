#include "server/log/recovery_reader.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo {

LogRecoveryReader::LogRecoveryReader(const LogRecovery& recovery,
                                     const Ranges& ranges) {
  plan_.start = plan_.end = recovery.position();
  plan_.bad = recovery.bad_;
  for (const auto& [shard, range] : ranges) {
    const LogShardRecords& records = recovery.Shard(shard);
    if (records.empty()) continue;
    Cursor cursor;
    cursor.next = std::max(range.first, records.first_lsn());
    cursor.last = std::min(range.last, records.end_lsn() - 1);
    if (cursor.next > cursor.last) continue;
    cursor.marks.voids = records.voids_;
    const auto above = std::upper_bound(
        records.seeks_.begin(), records.seeks_.end(), cursor.next,
        [](Lsn lsn, const auto& seek) { return lsn < seek.lsn; });
    plan_.start = std::min(plan_.start, std::prev(above)->batch);
    cursors_.emplace(shard, std::move(cursor));
  }
  if (!cursors_.empty()) opened_ = OpenSegments(recovery);
  stream_.emplace(plan_);
}

absl::Status LogRecoveryReader::OpenSegments(const LogRecovery& recovery) {
  const auto& segments = recovery.segments_;
  for (size_t i = 0; i < segments.size(); ++i) {
    const bool is_before = i + 1 < segments.size() &&
                           segments[i + 1].name.first_position <= plan_.start;
    if (is_before) continue;
    plan_.sources.push_back({segments[i].name, segments[i].file.lock()});
    if (plan_.sources.back().file == nullptr) {
      return absl::FailedPreconditionError(absl::StrCat(
          "log segment ", segments[i].name.Format(), " is no longer open"));
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<bool> LogRecoveryReader::Next() {
  PARAMO_RETURN_IF_ERROR(opened_);
  while (!cursors_.empty()) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, stream_->Next());
    if (!more) {
      const auto& [shard, cursor] = *cursors_.begin();
      return absl::DataLossError(
          absl::StrCat("record ", cursor.next, " of shard ", shard,
                       " has disappeared from the log since it was checked"));
    }
    while (closed_ < stream_->source()) plan_.sources[closed_++].file.reset();
    const auto found = cursors_.find(header().shard);
    if (found == cursors_.end()) continue;
    Cursor& cursor = found->second;
    if (IsMark(header()) || header().lsn != cursor.next ||
        cursor.marks.IsVoid(stream_->position(), header().lsn)) {
      continue;
    }
    if (cursor.next++ == cursor.last) cursors_.erase(found);
    return true;
  }
  return false;
}

absl::StatusOr<Record> LogRecoveryReader::Read() {
  PARAMO_ASSIGN_OR_RETURN(Rope payload, stream_->ReadPayload());
  return Record{header(), std::move(payload)};
}

uint64_t LogRecoveryReader::bytes_done() const {
  return std::max(stream_->position(), plan_.start) - plan_.start;
}

}  // namespace paramo
