// The shards' side of the log: records go into the batch under construction.
#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/base/together.h"
#include "server/log/log.h"

namespace paramo {
namespace {

// Larger copies are made without the lock, so that several run at a time.
constexpr size_t kCopyLockedBytesMax = 32 << 10;

// The segment size on a full disk, where a record's space must come back soon
// after its release.
constexpr size_t kFullDiskSegmentBytes = size_t{1} << 20;

}  // namespace

// A shard new to this log starts anywhere; others go on where they are.
absl::Status Log::CheckChain(const RecordHeader& header) {
  const auto found = chains_.find(header.shard);
  if (found == chains_.end()) return absl::OkStatus();
  const Chain& chain = found->second;
  const auto kind = static_cast<RecordKind>(header.kind);
  if (kind == RecordKind::kRestart) return absl::OkStatus();
  if (chain.damaged) {
    return absl::InternalError(
        absl::StrCat("shard ", header.shard,
                     " is damaged in this log and must begin with a restart"));
  }
  const bool fits =
      kind == RecordKind::kTruncate
          ? header.lsn <= chain.lsn
          : header.lsn == chain.lsn + 1 && header.previous_crc == chain.crc;
  if (fits) return absl::OkStatus();
  return absl::InternalError(absl::StrCat(
      "lsn ", header.lsn, " of shard ", header.shard, " chained to ",
      header.previous_crc, " was appended behind lsn ", chain.lsn,
      " with checksum ", chain.crc));
}

bool Log::SegmentIsFull() const {
  return file_end_ >= options_.segment_bytes || roll_wanted_ ||
         (disk_full_ && file_end_ >= kFullDiskSegmentBytes);
}

void Log::AdvanceToNextSegment() {
  file_begin_ += file_end_;
  file_end_ = sizeof(SegmentHeader);
  if (roll_wanted_) purge_end_ = file_begin_;
  roll_wanted_ = false;
}

LogBatch& Log::BatchToFill() {
  if (batch_ == nullptr) {
    // Decided here and not by the writer: the batch has to lie in memory as it
    // will in its segment.
    const bool rolls = SegmentIsFull();
    if (rolls) AdvanceToNextSegment();
    LogBuffer* buffer = writing_is_kept_ ? buffer_.get() : nullptr;
    batch_ = std::make_unique<LogBatch>(pool_, buffer, BatchesAppended() + 1,
                                        file_begin_ + file_end_, file_end_);
    batch_->rolls = rolls;
  }
  return *batch_;
}

// Returns whether the record outlives the process from here on; else somebody
// waits for the writer. The next process would stop at a gap, so this waits for
// the copies of earlier records, which takes far less time than a write.
bool Log::OnCopied(Copy& copy) {
  copy.is_done = true;
  const auto unfinished = std::ranges::find(copies_, false, &Copy::is_done);
  for (Copy* done : std::ranges::subrange(copies_.begin(), unfinished)) {
    LogBatch& batch = *std::exchange(done->batch, nullptr);
    done->is_kept = batch.Keep(done->end, done->records_crc);
    batch.waited |= !done->is_kept;
    --batch.copying;
  }
  copies_.erase(copies_.begin(), unfinished);
  if (copy.batch == nullptr) {
    copied_.NotifyAll();
    if (WriteIsDue()) work_.NotifyOne();
  }
  while (copy.batch != nullptr) copied_.Wait(mu_);
  return copy.is_kept;
}

absl::StatusOr<bool> Log::Append(const RecordHeader& header,
                                 absl::Span<const Piece> payload,
                                 Durability level) {
  if (header.length > kLogPayloadBytesMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("a log record of ", header.length, " bytes; at most ",
                     kLogPayloadBytesMax));
  }
  const size_t bytes = LoggedBytes(header);
  LogRoom room;
  Copy copy;
  {
    MutexLock lock(mu_);
    PARAMO_RETURN_IF_ERROR(failure_);
    // A shard's timer may still decide something: nobody was told of it.
    if (stopping_) return absl::FailedPreconditionError("the log has stopped");
    PARAMO_RETURN_IF_ERROR(CheckChain(header));
    chains_[header.shard] = {
        header.lsn, IsMark(header) ? header.previous_crc : header.crc32c,
        /*damaged=*/false};
    if (header.kind == static_cast<uint16_t>(RecordKind::kRestart)) {
      Lsn& released = released_[header.shard];
      released = std::min(released, header.lsn);
    }
    LogBatch* batch = &BatchToFill();
    room = batch->Reserve(header);
    copy = {batch, batch->bytes(), batch->records_crc()};
    copies_.push_back(&copy);
    ++batch->copying;
    // The first record sets the writer's timer.
    if (batch->records().size() == 1) work_.NotifyOne();
    if (level == Durability::kSynced) {
      const bool is_left = Together::Leave(this, [this] {
        MutexLock lock(mu_);
        WantSynced(BatchesAppended());
      });
      if (!is_left) batch->sync = true;
    }
    if (bytes <= kCopyLockedBytesMax) {
      CopyRecord(header, payload, room);
      return OnCopied(copy);
    }
  }
  // The writer waits for `copying`, so the batch stays until it is done.
  CopyRecord(header, payload, room);
  MutexLock lock(mu_);
  return OnCopied(copy);
}

absl::Status Log::SyncAppended() {
  MutexLock lock(mu_);
  const uint64_t batches = BatchesAppended();
  WantSynced(batches);
  while (batches_synced_ < batches && failure_.ok()) {
    PARAMO_RETURN_IF_ERROR(out_of_space_);
    synced_.Wait(mu_);
  }
  return failure_;
}

size_t Log::BufferedBytes() const {
  return writing_bytes_ + (batch_ == nullptr ? 0 : batch_->bytes());
}

bool Log::FitsBuffer(size_t bytes) const {
  return BufferedBytes() + bytes <= options_.buffer_bytes;
}

bool Log::HasRoom(size_t bytes) const {
  MutexLock lock(mu_);
  const uint64_t on_disk = stats_.position - index_.first_position();
  return out_of_space_.ok() && FitsBuffer(bytes + sizeof(RecordHeader)) &&
         (on_disk <= options_.bytes_max || options_.keep_all);
}

bool Log::IsOutOfSpace() const {
  MutexLock lock(mu_);
  return !out_of_space_.ok();
}

// What recovery found bad stays while a shard is damaged by it: without it the
// next recovery would take the shard for whole.
std::optional<SegmentName> Log::Unneeded() const {
  const bool keep = index_.OldestIsBad() &&
                    std::any_of(chains_.begin(), chains_.end(),
                                [](const auto& c) { return c.second.damaged; });
  const bool retain =
      !disk_full_ && !purging_ &&
      stats_.position - index_.first_position() < retained_bytes_;
  return keep || retain ? std::nullopt : index_.Unneeded(released_);
}

void Log::Retain(uint64_t bytes) {
  MutexLock lock(mu_);
  const bool has_retained = std::exchange(retained_bytes_, bytes) > 0;
  if (!has_retained || options_.keep_all || !Unneeded()) return;
  cut_wanted_ = true;
  cutter_work_.NotifyOne();
}

void Log::Release(ShardId shard, Lsn lsn) {
  MutexLock lock(mu_);
  Lsn& released = released_[shard];
  if (lsn <= released) return;
  released = lsn;
  if (options_.keep_all || !Unneeded()) return;
  cut_wanted_ = true;
  cutter_work_.NotifyOne();
}

LogStats Log::Stats() const {
  MutexLock lock(mu_);
  LogStats stats = stats_;
  stats.segments = index_.segments();
  stats.segment_bytes = stats.position - index_.first_position();
  stats.buffered_bytes = BufferedBytes();
  for (const auto& [shard, lsn] : index_.Oldest(released_)) {
    stats.oldest_needed.push_back({shard, lsn});
  }
  return stats;
}

}  // namespace paramo
