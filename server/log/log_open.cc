// Takes over the files that opener.h has read, and begins new segments.
#include <utility>

#include "common/base/random.h"
#include "common/base/status.h"
#include "server/log/log.h"
#include "server/log/opener.h"

namespace paramo {

absl::StatusOr<std::unique_ptr<Log>> Log::Open(LogOptions options) {
  if (options.boot_id.empty()) options.boot_id = KernelBootId();
  LogDisk& disk = options.disk != nullptr ? *options.disk : PosixLogDisk();
  if (disk.HasKernelFiles()) options.run = MakeRandomId();
  PARAMO_ASSIGN_OR_RETURN(OpenedLog opened, OpenLogFiles(options, disk));
  const uint64_t oldest = opened.oldest;
  std::unique_ptr<Log> log(
      new Log(std::move(options), disk, std::move(opened)));
  PARAMO_RETURN_IF_ERROR(log->BeginWriting(oldest));
  // The former stamps describe the newest segment until there is another one.
  PARAMO_RETURN_IF_ERROR(log->ArmExitStamps());
  return log;
}

Log::Log(LogOptions options, LogDisk& disk, OpenedLog opened)
    : options_(std::move(options)),
      disk_(disk),
      buffer_(std::move(opened.buffer)),
      recovery_(std::move(opened.recovery)),
      position_(opened.position),
      index_(std::move(opened.index)),
      released_(options_.released) {
  segment_.number = opened.newest;
  for (const ShardId shard : recovery_->shards()) {
    const LogShardRecords& records = recovery_->Shard(shard);
    chains_[shard] = {records.last_lsn, records.last_crc, !records.damage.ok()};
  }
}

absl::Status Log::BeginWriting(uint64_t oldest_segment) {
  if (!options_.mark_path.empty()) {
    // OpenSegment sets the end.
    const LogExtent extent = {.cluster_id = options_.cluster_id,
                              .server_id = options_.server_id,
                              .oldest = oldest_segment};
    PARAMO_RETURN_IF_ERROR(
        mark_.Open(options_.mark_path, extent, options_.run));
  }
  const std::string& dir = options_.path;
  const bool drops_buffer = buffer_ && disk_.CopiesOnWrite(dir);
  if (drops_buffer) buffer_.reset();
  if (buffer_ != nullptr) {
    pool_.Add(*buffer_, options_.kept_bytes / kLogBlockBytes);
  }
  FindSpares();
  PARAMO_RETURN_IF_ERROR(OpenSegment());
  // Recovery needs the file until the newest segment says that it has none.
  if (drops_buffer) {
    PARAMO_RETURN_IF_ERROR(disk_.Remove(dir, kLogBufferName));
  }
  MutexLock lock(mu_);
  file_begin_ = segment_.first_position;
  file_end_ = sizeof(SegmentHeader);
  return absl::OkStatus();
}

absl::Status Log::ArmExitStamps() {
  if (!disk_.HasKernelFiles()) return absl::OkStatus();
  if (!options_.mark_path.empty()) {
    PARAMO_ASSIGN_OR_RETURN(
        exit_stamps_.emplace_back(),
        ExitStamp::Arm(options_.mark_path, LogMark::kStampOffset));
  }
  if (buffer_ != nullptr) {
    PARAMO_ASSIGN_OR_RETURN(exit_stamps_.emplace_back(),
                            ExitStamp::Arm(options_.path + "/" + kLogBufferName,
                                           LogBuffer::kStampOffset));
  }
  return absl::OkStatus();
}

// The process before this one may have left some. Without a buffer nothing is
// written over, since nobody could tell where it ends.
void Log::FindSpares() {
  MutexLock lock(mu_);
  for (size_t i = 0; i < kLogSpares; ++i) {
    if (buffer_ == nullptr) {
      disk_.Remove(options_.path, SpareName(i)).IgnoreError();
    } else if (auto file = disk_.Open(options_.path, SpareName(i)); file.ok()) {
      spares_[i] = *std::move(file);
    }
  }
}

// One that nobody reads any more.
std::optional<size_t> Log::IdleSpare() const {
  MutexLock lock(mu_);
  if (purging_) return std::nullopt;  // its end would keep old records
  for (size_t i = 0; i < kLogSpares; ++i) {
    if (spares_[i] != nullptr && spares_[i].use_count() == 1) return i;
  }
  return std::nullopt;
}

absl::Status Log::OpenSegment() {
  const SegmentName name = {segment_.number + 1, position_};
  const std::optional<size_t> spare = IdleSpare();
  const NewSegment next = {
      .name = name, .has_buffer = buffer_ != nullptr, .spare = spare};
  PARAMO_ASSIGN_OR_RETURN(WritableSegment made,
                          CreateSegment(options_, disk_, next));
  MutexLock lock(mu_);
  if (spare) spares_[*spare] = nullptr;
  segment_ = std::move(made);
  position_ += sizeof(SegmentHeader);
  index_.AddSegment(name, segment_.file);
  stats_.position = position_;
  stats_.durable = position_;
  mark_.SetNewest(name.number, segment_.header_crc, position_);
  return absl::OkStatus();
}

std::unique_ptr<LogRecovery> Log::TakeRecovery() {
  return std::move(recovery_);
}

}  // namespace paramo
