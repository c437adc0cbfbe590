#include "server/shard/push_checker.h"

#include <span>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"
#include "common/codec/compressed.h"
#include "server/shard/decode.h"
#include "server/shard/rows/largest_table.h"

namespace paramo {

Refusal NoTable(const ClusterView* view, const TablePart& part) {
  const bool seen = part.entry.table_version > 0;  // by the sender
  if (view != nullptr && (view->FindTable(part.table()) != nullptr ||
                          (seen && part.table() > view->newest_table))) {
    return {absl::AbortedError(absl::StrCat("table ", part.table(),
                                            " has not arrived here yet")),
            wire::Reason::kTableVersion};
  }
  return {absl::NotFoundError(
              absl::StrCat("no table with id ", part.table(),
                           "; it may have been dropped: list the tables")),
          wire::Reason::kUnknownTable};
}

Refusal PushChecker::Check(SectionTask& task, TablePart& part) const {
  const TableShard* table = tables.TableOf(task, part);
  if (table == nullptr) return NoTable(&view, part);
  const TableConfig& config = *tables.EntryOf(task, part).config;
  if (part.entry.table_version > config.version) {
    return {absl::AbortedError(absl::StrCat("table version ",
                                            part.entry.table_version,
                                            " has not arrived here yet")),
            wire::Reason::kTableVersion};
  }
  const size_t bytes = task.section.keys.size + task.section.values.size;
  if (bytes > kPushBytesMax) {
    return {absl::ResourceExhaustedError(absl::StrCat(
                "a push of ", bytes, " bytes to one shard; at most ",
                kPushBytesMax, ": send fewer keys at a time")),
            wire::Reason::kTooLarge};
  }
  const Rope& rope = task.data->rope;
  DecodeError error;
  if (!task.decoded) error = DecodeKeys(rope, part, shard, shard_count);
  if (!error.status.ok()) return {error.status, error.reason};
  Refusal form = CheckForm(task, part, config);
  if (form.refused()) return form;
  if (!task.decoded) error = DecodeRows(rope, part, config);
  if (error.status.ok()) error = CheckValues(part, config);
  if (!error.status.ok()) return {error.status, error.reason};
  // Usually no limit is near, and the table itself need not be loaded.
  if (part.keys.size() <= tables.least_room() && config.max_rows == 0 &&
      evictor.RefusesNothing() && !IsFaultPointHeld("server.step.no_memory")) {
    return {};
  }
  const std::span<const Key> added =
      part.form().may_add_keys() ? part.keys : std::span<Key>();
  const absl::Status room = table->CheckRoom(added);
  if (!room.ok()) return {room, wire::Reason::kRows};
  const bool is_admitted = task.header().is_admitted();
  Refusal refusal = evictor.CheckNewKeys(*table, added, is_admitted);
  if (refusal.refused()) {
    if (!is_admitted || !evictor.HasRoomForSteps()) {
      return {NameLargestTable(refusal.status, table->store(), view),
              refusal.reason};
    }
    task.reply.header.reason = static_cast<uint32_t>(refusal.reason);
  }
  // A push that has waited for its rows was admitted before they were loaded.
  if (task.fetch != 0) return {};
  // On a full disk no flush would end this refusal. The check of the log's room
  // names the real cause, and admits the deletes that free space.
  if (disk_full) return {};
  refusal = limiter.CheckNewKeys(*table, added);
  return refusal.refused() ? refusal : evictor.CheckUnstoredRows(*table);
}

// In a round every contribution is computed at the same values: nothing to
// compensate. And a mean of first values is none.
Refusal PushChecker::CheckForm(const SectionTask& task, const TablePart& part,
                               const TableConfig& config) const {
  const DecodeError error = CheckExtras(part, config);
  if (!error.status.ok()) return {error.status, error.reason};
  if (part.form().edits()) {
    if (!task.header().end_of_clock()) return {};
    const JobMember* member = jobs.MemberOf(task.header().session);
    if (member == nullptr || !member->job->has_rounds()) return {};
    return {absl::InvalidArgumentError(
                "an assign or delete cannot be part of a round; send it "
                "through the table or the cluster instead of the job"),
            wire::Reason::kUnsupported};
  }
  if (!part.with_pulled() && !part.initial()) return {};
  if (jobs.Admit(task.header()) != Admission::kAccumulate) return {};
  return {absl::InvalidArgumentError(
              "contributions to this job wait for a round, where nothing is "
              "delayed: push gradients without pulled values, and first values "
              "outside of the job"),
          wire::Reason::kUnsupported};
}

}  // namespace paramo
