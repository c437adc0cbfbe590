#include "client/records/commit_log.h"

#include <algorithm>
#include <array>
#include <numeric>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo::records {
namespace {

Result<std::optional<CommitRow>> DecodeStored(const ByteRows& rows,
                                              const std::string& row,
                                              uint64_t number) {
  if (!DecodeFrameStart(row).has_value()) return std::optional<CommitRow>();
  std::optional<CommitRow> commit = DecodeCommit(row, number);
  if (commit.has_value()) return commit;
  return rows.Damaged(absl::StrCat("commit ", number));
}

// Returns the highest of the commits `numbers`, ascending, that exists.
Result<std::optional<CommitRow>> ReadLast(
    const ByteRows& rows, const std::vector<uint64_t>& numbers) {
  PARAMO_ASSIGN_OR_RETURN(const auto stored, rows.ReadRows(numbers));
  for (size_t i = numbers.size(); i-- > 0;) {
    PARAMO_ASSIGN_OR_RETURN(auto commit,
                            DecodeStored(rows, stored[i], numbers[i]));
    if (commit.has_value()) return commit;
  }
  return std::optional<CommitRow>();
}

// Markers exist without gaps, so each probe at doubling distances at least
// halves the distance to the last one.
Result<uint64_t> FindLastMarker(const ByteRows& rows, uint64_t marker) {
  for (;;) {
    std::vector<uint64_t> probes;
    for (uint64_t step = 1; EpochOf(marker) + step < kEpochsMax; step *= 2) {
      probes.push_back(marker + step * kEpochCommits);
    }
    PARAMO_ASSIGN_OR_RETURN(const auto later, ReadLast(rows, probes));
    if (!later.has_value()) return marker;
    marker = later->number;
  }
}

// `known` is the number of an earlier head, or 0.
Result<CommitRow> FindNewest(const ByteRows& rows, uint64_t known) {
  for (bool may_use_hint = true;;) {
    const uint64_t first = std::max<uint64_t>(known, 1);
    const uint64_t marker = MarkerOf(EpochOf(known + 1));
    std::vector<uint64_t> numbers(marker - first);
    std::iota(numbers.begin(), numbers.end(), first);
    PARAMO_ASSIGN_OR_RETURN(auto last, ReadLast(rows, numbers));
    // Read afterwards, so that its absence vouches for `last` (invariant 2).
    const std::array keys = {marker, kHintKey};
    PARAMO_ASSIGN_OR_RETURN(const auto stored, rows.ReadRows(keys));
    PARAMO_ASSIGN_OR_RETURN(const auto closed,
                            DecodeStored(rows, stored[0], marker));
    const uint64_t hint = DecodeHint(stored[1]);
    if (closed.has_value() && may_use_hint && hint >= marker) {
      known = hint;
      may_use_hint = false;
    } else if (closed.has_value()) {
      PARAMO_ASSIGN_OR_RETURN(known, FindLastMarker(rows, marker));
    } else if (last.has_value()) {
      return *std::move(last);
    } else if (known == 0) {
      return CommitRow();
    } else {
      known = 0;  // An operator accepted the loss of the newest rows.
    }
  }
}

// Returns nothing if the directory's chunks are gone.
Result<std::optional<Directory>> ReadDirectory(const ByteRows& rows,
                                               const Extent& extent) {
  std::string bytes(extent.size, '\0');
  const BytesToRead read = {extent.key, bytes};
  PARAMO_RETURN_IF_ERROR(rows.Read({&read, 1}));
  if (Checksum(bytes) != extent.checksum) return std::optional<Directory>();
  return DecodeDirectory(bytes);
}

}  // namespace

Result<std::shared_ptr<const Head>> CommitLog::FetchHead(const ByteRows& rows) {
  std::shared_ptr<const Head> last = LastHead(rows);
  if (last == nullptr) {
    last = std::make_shared<Head>(Head{rows.info().id, {}, {}});
  }
  for (uint64_t known = last->commit.number, unreadable = 0;;) {
    PARAMO_ASSIGN_OR_RETURN(CommitRow commit, FindNewest(rows, known));
    if (commit.ids == last->commit.ids) return last;
    if (commit.number == 0) return std::make_shared<const Head>();
    if (commit.number == unreadable) return rows.Damaged("the directory");
    PARAMO_ASSIGN_OR_RETURN(auto directory,
                            ReadDirectory(rows, commit.directory));
    if (directory.has_value()) {
      auto head = std::make_shared<const Head>(
          Head{rows.info().id, std::move(commit), *std::move(directory)});
      Remember(head);
      return head;
    }
    known = unreadable = commit.number;  // A newer commit may have deleted it.
  }
}

std::shared_ptr<const Head> CommitLog::LastHead(const ByteRows& rows) {
  MutexLock lock(mu_);
  return last_ != nullptr && last_->table == rows.info().id ? last_ : nullptr;
}

Result<bool> CommitLog::TryAppend(const ByteRows& rows,
                                  std::shared_ptr<const Head> next) {
  const CommitRow& commit = next->commit;
  PARAMO_RETURN_IF_ERROR(
      rows.WriteIfAbsent(commit.number, EncodeCommit(commit)));
  PARAMO_ASSIGN_OR_RETURN(const bool won, HasWon(rows, commit));
  if (won) Remember(std::move(next));
  return won;
}

void CommitLog::Remember(std::shared_ptr<const Head> head) {
  MutexLock lock(mu_);
  last_.swap(head);
}

Result<bool> HasWon(const ByteRows& rows, const CommitRow& commit) {
  const auto names_it = [&](const std::optional<CommitRow>& row) {
    return row.has_value() &&
           row->ids[commit.ids.size() - 1] == commit.ids.back();
  };
  // Once the marker exists, the row may have been deleted before or after the
  // write, and only the marker knows the winner (invariant 3). Its absence
  // after the write proves that no row had been deleted (invariant 2).
  const uint64_t marker = MarkerOf(EpochOf(commit.number));
  std::vector<uint64_t> numbers = {commit.number};
  if (marker != commit.number) numbers.push_back(marker);
  PARAMO_ASSIGN_OR_RETURN(auto witness, ReadLast(rows, numbers));
  if (!names_it(witness)) {
    // A sweep may have come between the reads of the marker and of the row.
    PARAMO_ASSIGN_OR_RETURN(auto closed, ReadLast(rows, {marker}));
    if (closed.has_value()) witness = std::move(closed);
  }
  if (!witness.has_value()) {
    return rows.Damaged(absl::StrCat("commit ", commit.number));
  }
  return names_it(witness);
}

Result<bool> SeemsNewest(const ByteRows& rows, const CommitRow& commit) {
  PARAMO_ASSIGN_OR_RETURN(const auto last,
                          ReadLast(rows, {commit.number, commit.number + 1}));
  return last.has_value() && last->number == commit.number &&
         last->ids == commit.ids;
}

CommitRow NextCommit(const CommitRow& previous, uint64_t id,
                     const Extent& directory) {
  CommitRow next = {previous.number + 1, directory, {}};
  if (!IsMarker(previous.number)) next.ids = previous.ids;
  next.ids.push_back(id);
  return next;
}

}  // namespace paramo::records
