// Opening: what is there is read, checked and synced, and a new segment begins
// behind it.
#include <algorithm>
#include <cstring>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "server/log/log.h"
#include "server/log/recovery_builder.h"
#include "server/log/scan.h"

namespace paramo {
namespace {

// Segments by number; unfinished ones are removed, strangers refused.
absl::StatusOr<std::vector<SegmentName>> ListSegments(LogDisk& disk,
                                                      const std::string& dir) {
  std::vector<SegmentName> segments;
  PARAMO_ASSIGN_OR_RETURN(auto names, disk.List(dir));
  for (const std::string& name : names) {
    if (auto segment = SegmentName::Parse(name)) {
      segments.push_back(*segment);
    } else if (absl::EndsWith(name, kUnfinishedSuffix) &&
               SegmentName::Parse(absl::StripSuffix(name, kUnfinishedSuffix))) {
      PARAMO_RETURN_IF_ERROR(disk.Remove(dir, name));
    } else if (name != "lost+found" && name != kLogBufferName &&
               !absl::StartsWith(name, kSparePrefix)) {
      return absl::FailedPreconditionError(
          absl::StrCat(dir, " has ", Printable(name),
                       ", which is not of the log; move it elsewhere"));
    }
  }
  std::sort(segments.begin(), segments.end(),
            [](const SegmentName& a, const SegmentName& b) {
              return a.number < b.number;
            });
  return segments;
}

absl::Status CheckOwner(const SegmentHeader& header,
                        const LogOptions& options) {
  if (options.cluster_id != 0 && header.cluster_id != 0 &&
      header.cluster_id != options.cluster_id) {
    return absl::FailedPreconditionError(absl::StrFormat(
        "belongs to cluster %016x, not to %016x; check the path, or give an "
        "empty directory",
        header.cluster_id, options.cluster_id));
  }
  if (options.server_id != 0 && header.server_id != 0 &&
      header.server_id != options.server_id) {
    return absl::FailedPreconditionError(absl::StrFormat(
        "belongs to server %u, not to %u; every server has a log of its own: "
        "check the path, or give an empty directory",
        header.server_id, options.server_id));
  }
  return absl::OkStatus();
}

// A kernel that does not tell its id has always restarted.
bool IsOfBoot(const SegmentHeader& header, const std::string& boot_id) {
  const absl::string_view written(
      header.boot_id, strnlen(header.boot_id, sizeof(header.boot_id)));
  return written == boot_id && boot_id != "unknown";
}

RecordHeader HeaderAt(const char* bytes) {
  RecordHeader header;
  std::memcpy(&header, bytes, sizeof(header));
  return header;
}

uint32_t SumRecords(const std::string& records) {
  uint32_t sum = 0;
  for (size_t at = 0; at < records.size();) {
    const RecordHeader header = HeaderAt(records.data() + at);
    sum = SumRecord(sum, header);
    at += LoggedBytes(header);
  }
  return sum;
}

// Errors are left to the scan that follows.
bool HasSeveralBatches(LogDisk& disk, const std::string& dir,
                       const SegmentName& name) {
  const auto bytes = disk.Map(dir, name.Format(), kNoEnd);
  if (!bytes.ok()) return false;
  const auto scan = ScanSegment(name, bytes->bytes, kNoEnd);
  return scan.ok() && !scan->records.empty() &&
         scan->records.front().batch != scan->records.back().batch;
}

}  // namespace

Log::Log(LogOptions options)
    : options_(std::move(options)),
      disk_(options_.disk != nullptr ? *options_.disk : PosixLogDisk()) {
  MutexLock lock(mu_);
  released_ = options_.released;
}

absl::StatusOr<std::unique_ptr<Log>> Log::Open(LogOptions options) {
  if (options.boot_id.empty()) options.boot_id = KernelBootId();
  std::unique_ptr<Log> log(new Log(std::move(options)));
  PARAMO_RETURN_IF_ERROR(log->CheckOptions());
  PARAMO_RETURN_IF_ERROR(log->Recover());
  const std::string& dir = log->options_.path;
  const bool drops_buffer = log->buffer_ && log->disk_.CopiesOnWrite(dir);
  if (drops_buffer) log->buffer_.reset();
  if (log->buffer_ != nullptr) {
    log->pool_.Add(*log->buffer_, log->options_.kept_bytes / kLogBlockBytes);
  }
  log->FindSpares();
  PARAMO_RETURN_IF_ERROR(log->OpenSegment());
  // Recovery needs the file until the newest segment says that it has none.
  if (drops_buffer) {
    PARAMO_RETURN_IF_ERROR(log->disk_.Remove(dir, kLogBufferName));
  }
  MutexLock lock(log->mu_);
  log->file_begin_ = log->segment_.first_position;
  log->file_end_ = sizeof(SegmentHeader);
  return log;
}

absl::Status Log::CheckOptions() const {
  if (options_.segment_bytes < kLogSegmentBytesMin) {
    return absl::InvalidArgumentError(
        absl::StrCat("a log segment has at least ", kLogSegmentBytesMin,
                     " bytes, not ", options_.segment_bytes));
  }
  if (options_.buffer_bytes == 0 ||
      options_.buffer_bytes > kLogBufferBytesMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("the log's buffer has 1 to ", kLogBufferBytesMax,
                     " bytes, not ", options_.buffer_bytes));
  }
  if (options_.kept_bytes > kLogKeptBytes) {
    return absl::InvalidArgumentError(
        absl::StrCat("at most ", kLogKeptBytes,
                     " bytes of the log's buffer outlive the process, not ",
                     options_.kept_bytes));
  }
  if (options_.boot_id.size() > sizeof(SegmentHeader::boot_id)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "a boot id has at most ", sizeof(SegmentHeader::boot_id), " bytes"));
  }
  return disk_.MakeDirectory(options_.path);
}

absl::Status Log::Recover() {
  PARAMO_ASSIGN_OR_RETURN(auto names, ListSegments(disk_, options_.path));
  PARAMO_RETURN_IF_ERROR(OpenBuffer());
  MutexLock lock(mu_);  // nobody else is there yet
  LogRecoveryBuilder builder(options_.released, index_);
  const std::optional<LogExtent> mark = LogMark::Read(options_.mark_path);
  // A release without marks may have added and deleted segments since.
  if (mark && !names.empty() && names.back().number <= mark->newest &&
      names.front().number > mark->oldest) {
    const uint64_t begin = names.front().first_position;
    builder.AddLoss(begin, absl::StrCat(options_.path, " lacks the segments "
                                        "before ", names.front().Format()));
  }
  const uint64_t written = names.empty() ? kNoEnd : EndOfNewest(names.back());
  for (size_t i = 0; i < names.size(); ++i) {
    const SegmentName* next = i + 1 < names.size() ? &names[i + 1] : nullptr;
    if (options_.on_progress) {
      // The end of the newest segment may be unknown until it is read.
      const uint64_t end =
          written != kNoEnd ? written : names.back().first_position;
      options_.on_progress(names[i].first_position - names[0].first_position,
                           end - names[0].first_position);
    }
    PARAMO_RETURN_IF_ERROR(ReadSegment(names[i], next, written, builder));
  }
  const std::string missing = FindMissingEnd(names, mark, builder.position());
  if (written != kNoEnd) {
    // What a killed process had not written yet gets a segment of its own.
    const std::string& leftover = buffer_->Leftover();
    if (!leftover.empty()) {
      names.push_back({names.back().number + 1, written});
      PARAMO_RETURN_IF_ERROR(
          MakeSegment(names.back(), leftover, /*spare=*/{}).status());
      const uint64_t end = written + sizeof(SegmentHeader) +
                           sizeof(BatchHeader) + leftover.size();
      PARAMO_RETURN_IF_ERROR(ReadSegment(names.back(), nullptr, end, builder));
    }
    if (buffer_->sync_failed()) {
      builder.AddMissing({builder.position(), builder.position()},
                         "what a failed sync left unwritten");
    }
  }
  if (!missing.empty()) builder.AddLoss(builder.position(), missing);
  recovery_ = builder.Finish();
  if (options_.on_recovered) {
    PARAMO_RETURN_IF_ERROR(options_.on_recovered(*recovery_));
  }
  position_ = recovery_->position();
  segment_.number = names.empty() ? 0 : names.back().number;
  if (names.empty() && mark) {  // so that the lost segments can be put back
    position_ = mark->written;
    segment_.number = mark->newest;
  }
  if (buffer_ != nullptr) buffer_->Forget(position_);
  if (!options_.mark_path.empty()) {
    // OpenSegment sets the end.
    PARAMO_RETURN_IF_ERROR(mark_.Open(
        options_.mark_path,
        {.cluster_id = options_.cluster_id,
         .server_id = options_.server_id,
         .oldest = names.empty() ? segment_.number + 1 : names[0].number}));
  }
  for (const ShardId shard : recovery_->shards()) {
    const LogShardRecords& records = recovery_->Shard(shard);
    chains_[shard] = {records.last_lsn, records.last_crc, !records.damage.ok()};
  }
  return absl::OkStatus();
}

// Returns nullopt if the file is too short to have one.
std::optional<SegmentHeader> Log::ReadHeader(const SegmentName& name) const {
  SegmentHeader header;
  auto file = disk_.Open(options_.path, name.Format());
  if (!file.ok() || !(*file)->Read(0, sizeof(header), &header).ok()) {
    return std::nullopt;
  }
  return header;
}

// Describes what the segments, which reach to `end`, lack according to the
// mark. Returns "" if they lack nothing.
std::string Log::FindMissingEnd(const std::vector<SegmentName>& names,
                                const std::optional<LogExtent>& mark,
                                uint64_t end) const {
  if (names.empty()) {
    return options_.existed || (mark && mark->newest > 0)
               ? absl::StrCat("all segments in ", options_.path, " are missing")
               : "";
  }
  if (!mark) return "";
  const SegmentName& newest = names.back();
  const std::optional<SegmentHeader> header = ReadHeader(newest);
  const bool known = header && Check(*header);
  const bool replaced = known && newest.number == mark->newest &&
                        header->crc32c != mark->newest_crc;
  // A power loss takes what was not synced.
  const uint64_t needed = known && IsOfBoot(*header, options_.boot_id)
                              ? mark->written
                              : mark->durable;
  if (newest.number >= mark->newest && end >= needed && !replaced) return "";
  return absl::StrFormat(
      "%s is an older copy or lacks its newest segments: it ends in segment %d "
      "at byte %d, but had reached byte %d in segment %d",
      options_.path, newest.number, end, needed, mark->newest);
}

// Where the newest segment ends, if the buffer of the process that wrote it is
// here to tell; else kNoEnd.
uint64_t Log::EndOfNewest(const SegmentName& name) const {
  if (buffer_ == nullptr || !buffer_->found()) return kNoEnd;
  const uint64_t written = buffer_->written();
  const uint64_t body = name.first_position + sizeof(SegmentHeader);
  const std::optional<SegmentHeader> read = ReadHeader(name);
  if (!read) return kNoEnd;
  const SegmentHeader& header = *read;
  // A header that is damaged does not say whose buffer this is.
  if (!Check(header)) return written < body ? kNoEnd : written;
  if (!IsOfBoot(header, options_.boot_id) || header.has_buffer == 0) {
    return kNoEnd;
  }
  // The buffer notes each batch before the next one is written, so this one is
  // an older copy.
  if (written < body && HasSeveralBatches(disk_, options_.path, name)) {
    return kNoEnd;
  }
  return std::max(written, body);
}

// `next`: the segment behind it; null when it is the newest, which then ends at
// `written`, or nobody knows where.
absl::Status Log::ReadSegment(const SegmentName& name, const SegmentName* next,
                              uint64_t written, LogRecoveryBuilder& builder) {
  const std::string file = name.Format();
  const auto path = [&] { return absl::StrCat(options_.path, "/", file); };
  const bool gap = next != nullptr && next->number != name.number + 1;
  const uint64_t end = next == nullptr ? written
                       : gap           ? kNoEnd
                                       : next->first_position;
  PARAMO_ASSIGN_OR_RETURN(
      auto bytes, disk_.Map(options_.path, file, end - name.first_position));
  auto scan = ScanSegment(name, bytes.bytes, end);
  if (!scan.ok()) return Annotate(scan.status(), path());
  if (scan->header_is_good) {
    const absl::Status owner = CheckOwner(scan->header, options_);
    if (!owner.ok()) return Annotate(owner, path());
  }
  PARAMO_ASSIGN_OR_RETURN(auto opened, disk_.Open(options_.path, file));
  // What a killed process wrote, the kernel has; the disk perhaps not.
  if (next == nullptr) PARAMO_RETURN_IF_ERROR(opened->Sync());
  builder.AddSegment(name, std::move(opened), bytes.bytes.size());
  if (next != nullptr || written != kNoEnd) {
    builder.AddPromised(name, *scan, next ? next->first_position : written);
    if (gap) {
      builder.AddMissing({scan->end, next->first_position}, "missing segments");
    }
    return absl::OkStatus();
  }
  // The writer of a segment whose header is damaged counts as of this boot:
  // nothing is cut.
  const bool same_boot =
      !scan->header_is_good || IsOfBoot(scan->header, options_.boot_id);
  builder.AddNewest(name, *scan, same_boot);
  const bool had_buffer = scan->header_is_good
                              ? scan->header.has_buffer != 0
                              : buffer_ != nullptr && buffer_->found();
  if (same_boot && had_buffer && !scan->IsClosed()) {
    builder.AddMissing({builder.position(), builder.position()},
                       "the missing, damaged or older file `buffer`");
  }
  return absl::OkStatus();
}

// Without one, records wait until they are written. One that is there may have
// acknowledged records that no segment has, so nothing begins without it.
absl::Status Log::OpenBuffer() {
  if (options_.kept_bytes < kLogBlockBytes) return absl::OkStatus();
  if (disk_.CopiesOnWrite(options_.path)) {
    LogInfo("%s is on a copy-on-write file system, so the log maps no buffer",
            options_.path);
    const auto file = disk_.Open(options_.path, kLogBufferName);
    if (absl::IsNotFound(file.status())) return absl::OkStatus();
  }
  auto opened = LogBuffer::Open(disk_, options_.path, options_.kept_bytes,
                                options_.boot_id);
  if (opened.ok()) {
    buffer_ = *std::move(opened);
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(const auto names, disk_.List(options_.path));
  if (std::find(names.begin(), names.end(), kLogBufferName) != names.end()) {
    return absl::Status(
        opened.status().code(),
        absl::StrCat(opened.status().message(), "; ", options_.path, "/",
                     kLogBufferName,
                     " may have acknowledged records that are nowhere else: "
                     "mend this and start again, or move the file away to go "
                     "on without them"));
  }
  LogWarning("the log has no buffer that outlives this process: %s",
             ToString(opened.status()));
  return absl::OkStatus();
}

// A segment with its header and, when there are any, `records` as a batch.
// Under a temporary name until it is synced, so that a segment that is there is
// whole; the directory is synced before anything is appended, so that it stays
// there. `spare`: the one that it is written over.
absl::StatusOr<Log::Segment> Log::MakeSegment(const SegmentName& name,
                                              const std::string& records,
                                              std::optional<size_t> spare) {
  SegmentHeader header;
  header.cluster_id = options_.cluster_id;
  header.server_id = options_.server_id;
  header.incarnation = options_.incarnation;
  header.number = name.number;
  header.first_position = name.first_position;
  header.has_buffer = buffer_ != nullptr ? 1 : 0;
  std::copy(options_.boot_id.begin(), options_.boot_id.end(), header.boot_id);
  Seal(header);
  BatchHeader batch;
  batch.position = name.first_position + sizeof(header);
  batch.durable = name.first_position;
  batch.bytes = static_cast<uint32_t>(records.size());
  batch.segment_crc = header.crc32c;
  batch.records_crc = SumRecords(records);
  Seal(batch);

  const std::string unfinished = absl::StrCat(name.Format(), kUnfinishedSuffix);
  if (spare) {
    PARAMO_RETURN_IF_ERROR(
        disk_.Rename(options_.path, SpareName(*spare), unfinished));
  }
  PARAMO_ASSIGN_OR_RETURN(auto created,
                          spare ? disk_.Reuse(options_.path, unfinished)
                                : disk_.Create(options_.path, unfinished));
  const iovec bytes[] = {{&header, sizeof(header)},
                         {&batch, sizeof(batch)},
                         {const_cast<char*>(records.data()), records.size()}};
  PARAMO_RETURN_IF_ERROR(
      created->Append({bytes, records.empty() ? size_t{1} : size_t{3}}));
  PARAMO_RETURN_IF_ERROR(created->Sync());
  PARAMO_RETURN_IF_ERROR(
      disk_.Rename(options_.path, unfinished, name.Format()));
  PARAMO_RETURN_IF_ERROR(disk_.SyncDirectory(options_.path));
  return Segment{name.number, name.first_position, header.crc32c,
                 std::move(created)};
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
  PARAMO_ASSIGN_OR_RETURN(Segment made,
                          MakeSegment(name, /*records=*/"", spare));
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
