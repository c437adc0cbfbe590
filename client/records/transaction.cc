#include "client/records/transaction.h"

#include <algorithm>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/records/sweep.h"
#include "common/base/random.h"
#include "common/base/status.h"

namespace paramo::records {
namespace {

constexpr int kCommitAttemptsMax = 1000;
constexpr int kBackoffStepsMax = 8;
// Of values that may be written in vain, because the head was outdated.
constexpr uint64_t kGuessedBytesMax = uint64_t{1} << 20;
// Of one commit. They expire in 128 commits: 128 x 32 x 1 KiB = 4 MiB.
constexpr uint64_t kRowsLeftToSweepMax = 32;

}  // namespace

bool Satisfies(const Directory& directory, const RecordVersions& expect) {
  return std::ranges::all_of(expect, [&](const auto& expected) {
    const auto found = directory.find(expected.first);
    return expected.second ==
           (found == directory.end() ? 0 : found->second.version);
  });
}

Result<bool> Transaction::Run(const RecordVersions& expect) {
  if (const auto last = log_.LastHead(rows_);
      last != nullptr && IsWorthTrying(*last, expect)) {
    PARAMO_ASSIGN_OR_RETURN(const bool won,
                            TryCommit(*last, Source::kRemembered));
    if (won) return true;
  }
  BitGen jitter(id_);
  for (int attempt = 0; attempt < kCommitAttemptsMax; ++attempt) {
    PARAMO_ASSIGN_OR_RETURN(const auto head, log_.FetchHead(rows_));
    if (!Satisfies(head->directory, expect)) {
      DiscardValues();
      return false;
    }
    if (changes_.empty()) return true;
    PARAMO_ASSIGN_OR_RETURN(const bool won, TryCommit(*head, Source::kFetched));
    if (won) return true;
    absl::SleepFor(absl::Milliseconds(std::min(attempt, kBackoffStepsMax)) *
                   jitter.Uniform());
  }
  DiscardValues();
  return Status(
      Code::kAborted,
      absl::StrCat("record store ", rows_.info().spec.name,
                   ": other commits came first ", kCommitAttemptsMax, " times"),
      "commit again");
}

bool Transaction::IsWorthTrying(const Head& remembered,
                                const RecordVersions& expect) const {
  uint64_t bytes = 0;
  for (const auto& [name, value] : changes_) bytes += value.value_or("").size();
  return !changes_.empty() && bytes <= kGuessedBytesMax &&
         remembered.directory.size() + changes_.size() <= kRecordsMax &&
         Satisfies(remembered.directory, expect);
}

std::vector<BytesToWrite> Transaction::StageValues(uint64_t epoch) {
  if (last_epoch_.has_value() && epoch <= *last_epoch_) return {};
  // A slow writer among fast ones takes a longer lease each time it expires.
  const uint64_t lease =
      last_epoch_.has_value()
          ? std::min(4 * (epoch - first_epoch_), kLeaseEpochsMax)
          : 1;
  DiscardValues();
  first_epoch_ = epoch;
  last_epoch_ = epoch + lease;
  uint64_t key = MakeChunkKey(epoch + lease, MakeRandomId());
  std::vector<BytesToWrite> writes;
  for (const auto& [name, value] : changes_) {
    if (!value.has_value()) continue;
    staged_[name] = {id_, {key, value->size(), Checksum(*value)}};
    writes.push_back({key, *value});
    key += RowsFor(value->size());
  }
  return writes;
}

Result<bool> Transaction::TryCommit(const Head& head, Source source) {
  const uint64_t epoch = EpochOf(head.commit.number + 1);
  std::vector<BytesToWrite> writes = StageValues(epoch);
  const auto next = std::make_shared<Head>();
  next->table = rows_.info().id;
  next->directory = head.directory;
  for (const auto& [name, value] : changes_) next->directory.erase(name);
  next->directory.insert(staged_.begin(), staged_.end());
  if (next->directory.size() > kRecordsMax) {
    DiscardValues();
    return Status(Code::kResourceExhausted,
                  absl::StrCat("record store ", rows_.info().spec.name,
                               " would have ", next->directory.size(),
                               " records; the limit is ", kRecordsMax));
  }
  const std::string bytes = EncodeDirectory(next->directory);
  const Extent directory = {MakeChunkKey(epoch, MakeRandomId()), bytes.size(),
                            Checksum(bytes)};
  writes.push_back({directory.key, bytes});
  // The append alone would not notice that an operator has accepted the loss of
  // the remembered commit.
  bool is_head = source == Source::kFetched;
  PARAMO_RETURN_IF_ERROR(rows_.Write(writes, [&] {
    if (source == Source::kFetched) return;
    const Result<bool> newest = SeemsNewest(rows_, head.commit);
    is_head = newest.ok() && *newest;  // FetchHead meets an error again
  }));
  next->commit = NextCommit(head.commit, id_, directory);
  bool won = false;
  if (is_head) {
    PARAMO_ASSIGN_OR_RETURN(won, log_.TryAppend(rows_, next));
  }
  if (won) {
    CleanUp(head, *next);
  } else {
    PARAMO_RETURN_IF_ERROR(rows_.Delete({&directory, 1}));
  }
  return won;
}

// This and CleanUp ignore errors, because a later sweep deletes what they miss.
void Transaction::DiscardValues() {
  std::vector<Extent> extents;
  for (const auto& [name, entry] : staged_) extents.push_back(entry.value);
  staged_.clear();
  (void)rows_.Delete(extents);
}

void Transaction::CleanUp(const Head& previous, const Head& committed) {
  std::vector<Extent> replaced = {previous.commit.directory};
  for (const auto& [name, value] : changes_) {
    const auto old = previous.directory.find(name);
    if (old != previous.directory.end()) replaced.push_back(old->second.value);
  }
  uint64_t count = 0;
  for (const Extent& extent : replaced) count += RowsFor(extent.size);
  if (count <= kRowsLeftToSweepMax) replaced.clear();
  if (!rows_.Delete(replaced).ok() || !IsMarker(committed.commit.number)) {
    return;
  }
  const std::string hint = EncodeHint(committed.commit.number);
  const BytesToWrite write = {kHintKey, hint};
  if (rows_.Write({&write, 1}).ok()) (void)Sweep(rows_, log_, committed);
}

}  // namespace paramo::records
