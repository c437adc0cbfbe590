// The writer thread: takes what came, writes it, tells; asks for a sync when a
// record does.
#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "server/log/log.h"

namespace paramo {
namespace {

// The disk is made to keep so many bytes at a time: while it does, nobody else
// is served by it, the writer included.
constexpr uint64_t kSyncBytes = uint64_t{16} << 20;

constexpr absl::Duration kFullDiskRetry = absl::Milliseconds(50);

}  // namespace

void Log::Start(LogListener& listener) {
  PARAMO_CHECK(listener_ == nullptr);
  listener_ = &listener;
  {
    MutexLock lock(mu_);
    cut_wanted_ = !options_.keep_all;  // by what was released at Open
  }
  writer_ = std::thread([this] { RunWriter(); });
  pthread_setname_np(writer_.native_handle(), "log-writer");
  syncer_ = std::thread([this] { RunSyncer(); });
  pthread_setname_np(syncer_.native_handle(), "log-syncer");
  cutter_ = std::thread([this] { RunCutter(); });
  pthread_setname_np(cutter_.native_handle(), "log-cutter");
}

absl::Status Log::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    retry_.NotifyOne();
    work_.NotifyOne();
  }
  if (writer_.joinable()) writer_.join();
  EndSyncer();
  EndCutter();
  MutexLock lock(mu_);
  return failure_;
}

Log::~Log() {
  const absl::Status stopped = Stop();
  if (!stopped.ok()) LogWarning("the log had failed: %s", ToString(stopped));
}

void Log::RunWriter() {
  absl::Status status;
  while (status.ok()) {
    const WriterJob job = NextWriterJob();
    if (job == WriterJob::kEnd) break;
    status = job == WriterJob::kWrite ? WriteBatch(*TakeBatch()) : Roll();
  }
  if (status.ok()) status = WriteLast();
  // Stopped on a full disk: the batches that did fit are still made durable.
  if (IsDiskFull(status)) {
    const absl::Status synced = SyncWritten();
    if (!synced.ok()) status = synced;
  }
  if (!status.ok()) Fail(status);
}

bool Log::WriteIsDue() const {
  return batch_ != nullptr &&
         (batch_->waited || batch_->sync || sync_wanted_ > stats_.batches ||
          batch_->bytes() >= kLogWriteBytes);
}

// A segment normally ends when the next batch begins. On a full disk or in a
// purge there may be no next batch, and the newest segment is never deleted.
bool Log::EarlyRollIsDue() const {
  return (disk_full_ || roll_wanted_) && batch_ == nullptr && SegmentIsFull();
}

// kEnd when everything is written and the log is stopping, or when a sync has
// failed.
Log::WriterJob Log::NextWriterJob() {
  constexpr absl::Duration kDelay = absl::Milliseconds(kLogWriteDelayMs);
  MutexLock lock(mu_);
  while (!WriteIsDue() && !stopping_ && sync_failure_.ok()) {
    if (EarlyRollIsDue()) {
      AdvanceToNextSegment();
      return WriterJob::kRollEarly;
    }
    if (batch_ == nullptr) {
      work_.Wait(mu_);
    } else if (!work_.WaitFor(mu_, kDelay)) {
      break;
    }
  }
  return batch_ != nullptr && sync_failure_.ok() ? WriterJob::kWrite
                                                 : WriterJob::kEnd;
}

// The batch under construction, with all its copies made.
std::unique_ptr<LogBatch> Log::TakeBatch() {
  MutexLock lock(mu_);
  std::unique_ptr<LogBatch> batch = std::move(batch_);
  writing_bytes_ = batch->bytes();
  writing_is_kept_ = batch->is_kept();
  file_end_ += writing_bytes_;
  while (batch->copying > 0) copied_.Wait(mu_);
  return batch;
}

absl::Status Log::WriteBatch(LogBatch& batch) {
  if (batch.rolls) PARAMO_RETURN_IF_ERROR(Roll());
  PARAMO_CHECK(batch.position() == position_ && batch.bytes() <= UINT32_MAX);
  BatchHeader header;
  header.position = position_;
  {
    MutexLock lock(mu_);
    header.durable = stats_.durable;
  }
  header.bytes =
      static_cast<uint32_t>(batch.empty() ? 0 : batch.bytes() - sizeof(header));
  header.segment_crc = segment_.header_crc;
  header.records_crc = batch.records_crc();
  Seal(header);
  const absl::Span<const iovec> pieces = batch.Finish(header);
  absl::Duration began;
  PARAMO_RETURN_IF_ERROR(RetryWhileDiskFull([&] {
    began = SteadyClock().Now();  // a full disk is not a slow one
    return segment_.file->Append(pieces);
  }));
  const absl::Duration took = SteadyClock().Now() - began;
  {
    MutexLock lock(mu_);
    stats_.write_ns += absl::ToInt64Nanoseconds(took);
  }
  position_ += batch.bytes();
  if (buffer_ != nullptr) buffer_->SetWritten(position_);
  mark_.SetWritten(position_);
  batch.OnWritten();
  Report(batch);
  return absl::OkStatus();
}

// Says that the batch is written, and lets readers and the syncer have it.
void Log::Report(const LogBatch& batch) {
  LastLsns last;
  MutexLock telling(tell_mu_);
  {
    MutexLock lock(mu_);
    writing_bytes_ = 0;
    writing_is_kept_ = true;
    written_.NotifyAll();
    const uint64_t begin = position_ - batch.bytes();
    for (const LogBatch::Record& record : batch.records()) {
      last[record.shard] = record.lsn;
      const uint64_t at = begin + record.offset;
      switch (static_cast<RecordKind>(record.kind)) {
        case RecordKind::kTruncate:
          index_.AddTruncate(record.shard, record.lsn, at);
          break;
        case RecordKind::kRestart:
          index_.AddRestart(record.shard, record.lsn, at);
          restarted_ = stats_.batches + 1;
          break;
        default:
          index_.AddRecord(record.shard, record.lsn, begin);
          continue;
      }
      // A sync that has begun is not of what takes the place of what is cut.
      const auto syncing = syncing_.find(record.shard);
      if (syncing != syncing_.end()) {
        syncing->second = std::min(syncing->second, record.lsn);
      }
    }
    stats_.position = position_;
    stats_.batches += 1;
    stats_.records += batch.records().size();
    // Somebody may have wanted this one synced before it was written.
    const bool sync = batch.sync || restarted_ == stats_.batches ||
                      position_ - stats_.durable >= kSyncBytes;
    WantSynced(sync ? stats_.batches : 0);
  }
  for (const auto& [shard, lsn] : last) unsynced_[shard] = lsn;
  Tell(last, Durability::kWritten);
}

void Log::Tell(const LastLsns& last, Durability level) {
  std::vector<LogProgress> progress;
  progress.reserve(last.size());
  for (const auto& [shard, lsn] : last) progress.push_back({shard, lsn});
  if (!progress.empty()) listener_->OnLogged(progress, level);
}

// Returns when everything written is synced.
absl::Status Log::SyncWritten() {
  MutexLock lock(mu_);
  WantSynced(stats_.batches);
  while (batches_synced_ < stats_.batches && sync_failure_.ok()) {
    synced_.Wait(mu_);
  }
  return sync_failure_;
}

// The old segment is durable before the new one exists, which is why recovery
// takes everything before the last segment as promised.
absl::Status Log::Roll() {
  PARAMO_RETURN_IF_ERROR(SyncWritten());
  PARAMO_RETURN_IF_ERROR(
      RetryWhileDiskFull([this] { return TryOpenSegment(); }));
  // On a full disk or in a purge, a segment that was released while it was the
  // newest cannot wait for the next Release.
  MutexLock lock(mu_);
  if ((disk_full_ || purging_) && !options_.keep_all) {
    cut_wanted_ = true;
    cutter_work_.NotifyOne();
  }
  return absl::OkStatus();
}

// On a full disk, leaves no unfinished segment behind.
absl::Status Log::TryOpenSegment() {
  MutexLock reusing(spares_mu_);
  const SegmentName name = {segment_.number + 1, position_};
  absl::Status opened = OpenSegment();
  if (!IsDiskFull(opened)) return opened;
  const absl::Status removed = disk_.Remove(
      options_.path, absl::StrCat(name.Format(), kUnfinishedSuffix));
  return removed.ok() || absl::IsNotFound(removed) ? opened : removed;
}

// Returns the last result of `write`, which is IsDiskFull only if the log is
// stopping or a sync has failed.
absl::Status Log::RetryWhileDiskFull(absl::FunctionRef<absl::Status()> write) {
  absl::Status status = write();
  if (!IsDiskFull(status)) return status;
  do {
    DeleteSpares();
    status = write();
  } while (IsDiskFull(status) && WaitForSpace(status));
  const bool waited = IsOutOfSpace();
  if (waited && status.ok()) LogInfo("the log has disk space again");
  MutexLock lock(mu_);
  // Otherwise Fail follows, and until then there is no room.
  if (status.ok()) out_of_space_ = absl::OkStatus();
  return status;
}

// Waits for the next attempt. Returns false if there is to be none.
bool Log::WaitForSpace(const absl::Status& cause) {
  if (!IsOutOfSpace()) {
    LogWarning("the log is waiting for disk space: %s", cause.message());
  }
  {
    MutexLock lock(mu_);
    if (stopping_ || !sync_failure_.ok()) return false;
    out_of_space_ = absl::ResourceExhaustedError(
        absl::StrCat("the log is waiting for disk space: ", cause.message()));
    synced_.NotifyAll();
    written_.NotifyAll();
  }
  if (options_.on_out_of_space) options_.on_out_of_space();
  MutexLock lock(mu_);
  if (!stopping_) retry_.WaitFor(mu_, kFullDiskRetry);
  return true;
}

// An orderly stop leaves a batch that says that all before it was synced.
absl::Status Log::WriteLast() {
  PARAMO_RETURN_IF_ERROR(SyncWritten());
  LogBatch empty(pool_, /*buffer=*/nullptr, /*number=*/0, position_,
                 /*file_offset=*/0);
  PARAMO_RETURN_IF_ERROR(WriteBatch(empty));
  return SyncWritten();
}

void Log::Fail(const absl::Status& status) {
  {
    MutexLock lock(mu_);
    failure_ = Annotate(status, "the log has failed");
    // Nobody joins it any more; who copies into it still is waited for.
    while (batch_ != nullptr && batch_->copying > 0) copied_.Wait(mu_);
    batch_.reset();
    writing_bytes_ = 0;
    synced_.NotifyAll();
    written_.NotifyAll();
  }
  MutexLock telling(tell_mu_);
  listener_->OnLogFailed(status);
}

}  // namespace paramo
