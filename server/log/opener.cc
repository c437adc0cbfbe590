#include "server/log/opener.h"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "server/log/mark.h"
#include "server/log/new_segment.h"
#include "server/log/recovery_builder.h"
#include "server/log/scan.h"
#include "server/log/tail.h"

namespace paramo {
namespace {

absl::Status CheckLogOptions(const LogOptions& options) {
  if (options.segment_bytes < kLogSegmentBytesMin) {
    return absl::InvalidArgumentError(
        absl::StrCat("a log segment has at least ", kLogSegmentBytesMin,
                     " bytes, not ", options.segment_bytes));
  }
  if (options.buffer_bytes == 0 || options.buffer_bytes > kLogBufferBytesMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("the log's buffer has 1 to ", kLogBufferBytesMax,
                     " bytes, not ", options.buffer_bytes));
  }
  if (options.kept_bytes > kLogKeptBytes) {
    return absl::InvalidArgumentError(
        absl::StrCat("at most ", kLogKeptBytes,
                     " bytes of the log's buffer outlive the process, not ",
                     options.kept_bytes));
  }
  if (options.boot_id.size() > sizeof(SegmentHeader::boot_id)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "a boot id has at most ", sizeof(SegmentHeader::boot_id), " bytes"));
  }
  return absl::OkStatus();
}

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

// Without one, records wait until they are written. One that is there may have
// acknowledged records that no segment has, so nothing begins without it.
absl::StatusOr<std::unique_ptr<LogBuffer>> OpenLogBuffer(
    const LogOptions& options, LogDisk& disk) {
  if (options.kept_bytes < kLogBlockBytes) return std::unique_ptr<LogBuffer>();
  if (disk.CopiesOnWrite(options.path)) {
    LogInfo("%s is on a copy-on-write file system, so the log maps no buffer",
            options.path);
    const auto file = disk.Open(options.path, kLogBufferName);
    if (absl::IsNotFound(file.status())) return std::unique_ptr<LogBuffer>();
  }
  auto opened =
      LogBuffer::Open(disk, options.path, options.kept_bytes, options.boot_id);
  if (opened.ok()) return opened;
  PARAMO_ASSIGN_OR_RETURN(const auto names, disk.List(options.path));
  if (std::find(names.begin(), names.end(), kLogBufferName) != names.end()) {
    return absl::Status(
        opened.status().code(),
        absl::StrCat(opened.status().message(), "; ", options.path, "/",
                     kLogBufferName,
                     " may have acknowledged records that are nowhere else: "
                     "mend this and start again, or move the file away to go "
                     "on without them"));
  }
  LogWarning("the log has no buffer that outlives this process: %s",
             ToString(opened.status()));
  return std::unique_ptr<LogBuffer>();
}

// One pass over the segments, which fills in an OpenedLog that has its buffer.
class LogOpener {
 public:
  LogOpener(const LogOptions& options, LogDisk& disk,
            std::vector<SegmentName> names, OpenedLog& opened)
      : options_(options),
        disk_(disk),
        opened_(opened),
        mark_(LogMark::Read(options.mark_path)),
        names_(std::move(names)),
        builder_(options.released, opened.index) {}

  absl::Status Run();

 private:
  absl::Status RemoveObsolete();
  void CheckBeginning();
  absl::Status ReadSegments();
  absl::Status ReadSegment(const SegmentName& name, const SegmentName* next,
                           uint64_t written);
  std::string FindMissingEnd() const;
  absl::Status SaveLeftover();

  const LogOptions& options_;
  LogDisk& disk_;
  OpenedLog& opened_;
  const std::optional<LogExtent> mark_;
  std::vector<SegmentName> names_;
  LogRecoveryBuilder builder_;
  LogTail tail_;
};

absl::Status LogOpener::Run() {
  if (!names_.empty()) {
    tail_ = ExamineTail(options_, disk_, names_.back(), opened_.buffer.get());
    if (tail_.verdict.is_final) builder_.NoteFinal(BootIdOf(*tail_.header));
    PARAMO_RETURN_IF_ERROR(RemoveObsolete());
    CheckBeginning();
    PARAMO_RETURN_IF_ERROR(ReadSegments());
  }
  const std::string missing = FindMissingEnd();
  if (!tail_.leftover.empty()) PARAMO_RETURN_IF_ERROR(SaveLeftover());
  if (tail_.sync_failed) {
    builder_.AddMissing({builder_.position(), builder_.position()},
                        "what a failed sync left unwritten");
  }
  if (!missing.empty()) builder_.AddLoss(builder_.position(), missing);
  opened_.recovery = builder_.Finish();
  opened_.position = opened_.recovery->position();
  if (!names_.empty()) {
    opened_.newest = names_.back().number;
  } else if (mark_) {  // so that the lost segments can be put back
    opened_.position = mark_->written;
    opened_.newest = mark_->newest;
  }
  opened_.oldest = names_.empty() ? opened_.newest + 1 : names_.front().number;
  return absl::OkStatus();
}

// A copy that adds files to an earlier copy brings back segments that the log
// has deleted, perhaps incomplete ones.
absl::Status LogOpener::RemoveObsolete() {
  // A mark that was restored from the metadata does not know the beginning.
  if (!mark_ || mark_->oldest > mark_->newest || !tail_.header) {
    return absl::OkStatus();
  }
  const auto first =
      std::ranges::find(names_, mark_->oldest, &SegmentName::number);
  const bool is_marked_log = (names_.back().number > mark_->newest ||
                              tail_.header->crc32c == mark_->newest_crc) &&
                             tail_.header->cluster_id == mark_->cluster_id &&
                             tail_.header->server_id == mark_->server_id;
  if (first == names_.end() || !is_marked_log) return absl::OkStatus();
  for (auto name = names_.begin(); name != first; ++name) {
    LogInfo("deleting the obsolete log segment %s/%s", options_.path,
            name->Format());
    PARAMO_RETURN_IF_ERROR(disk_.Remove(options_.path, name->Format()));
  }
  if (first == names_.begin()) return absl::OkStatus();
  names_.erase(names_.begin(), first);
  return disk_.SyncDirectory(options_.path);
}

void LogOpener::CheckBeginning() {
  const SegmentName& oldest = names_.front();
  // A release without marks may have added and deleted segments since.
  if (mark_ && names_.back().number <= mark_->newest &&
      oldest.number > mark_->oldest) {
    builder_.AddLoss(oldest.first_position,
                     absl::StrCat(options_.path, " lacks the segments before ",
                                  oldest.Format()));
  }
}

absl::Status LogOpener::ReadSegments() {
  const uint64_t begin = names_.front().first_position;
  // The end of the newest segment may be unknown until it is read.
  const uint64_t end =
      tail_.end != kNoEnd ? tail_.end : names_.back().first_position;
  for (size_t i = 0; i < names_.size(); ++i) {
    if (options_.on_progress) {
      options_.on_progress(names_[i].first_position - begin, end - begin);
    }
    const SegmentName* next = i + 1 < names_.size() ? &names_[i + 1] : nullptr;
    PARAMO_RETURN_IF_ERROR(ReadSegment(names_[i], next, tail_.end));
  }
  return absl::OkStatus();
}

// `next`: the segment behind it; null when it is the newest, which then ends at
// `written`, or nobody knows where.
absl::Status LogOpener::ReadSegment(const SegmentName& name,
                                    const SegmentName* next, uint64_t written) {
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
  builder_.AddSegment(name, std::move(opened), bytes.bytes.size());
  if (next != nullptr || written != kNoEnd) {
    builder_.AddPromised(name, *scan, next ? next->first_position : written);
    if (gap) {
      builder_.AddMissing({scan->end, next->first_position},
                          "missing segments");
    }
    return absl::OkStatus();
  }
  const bool kept = tail_.verdict.kept_unsynced_writes;
  // Nothing is cut from a segment whose header is damaged.
  builder_.AddNewest(name, *scan, kept || !scan->header_is_good);
  if (scan->IsClosed()) return absl::OkStatus();
  if (!kept) builder_.NoteLostWrites();
  if (tail_.verdict.lacks_buffer) {
    builder_.AddMissing({builder_.position(), builder_.position()},
                        "the missing, damaged or older file `buffer`");
  }
  return absl::OkStatus();
}

// Describes what the segments lack according to the mark, or returns "".
std::string LogOpener::FindMissingEnd() const {
  if (names_.empty()) {
    return options_.existed || (mark_ && mark_->newest > 0)
               ? absl::StrCat("all segments in ", options_.path, " are missing")
               : "";
  }
  if (!mark_) return "";
  const uint64_t newest = names_.back().number;
  const uint64_t end = builder_.position();
  const bool replaced = tail_.header && newest == mark_->newest &&
                        tail_.header->crc32c != mark_->newest_crc;
  const uint64_t needed = tail_.header && tail_.verdict.needs_written_mark
                              ? mark_->written
                              : mark_->durable;
  if (newest >= mark_->newest && end >= needed && !replaced) return "";
  return absl::StrFormat(
      "%s is an older copy or lacks its newest segments: it ends in segment %d "
      "at byte %d, but had reached byte %d in segment %d",
      options_.path, newest, end, needed, mark_->newest);
}

// The records that a killed process had not written get a segment of their own.
absl::Status LogOpener::SaveLeftover() {
  const NewSegment segment = {.name = {names_.back().number + 1, tail_.end},
                              .has_buffer = true,
                              .records = tail_.leftover};
  // Until it is emptied, the buffer must stay that of the newest segment.
  LogOptions writer = options_;
  if (tail_.header) {
    writer.boot_id = std::string(BootIdOf(*tail_.header));
    writer.run = tail_.header->run;
  }
  PARAMO_RETURN_IF_ERROR(CreateSegment(writer, disk_, segment).status());
  names_.push_back(segment.name);
  const uint64_t end = tail_.end + sizeof(SegmentHeader) + sizeof(BatchHeader) +
                       tail_.leftover.size();
  return ReadSegment(segment.name, nullptr, end);
}

}  // namespace

absl::StatusOr<OpenedLog> OpenLogFiles(const LogOptions& options,
                                       LogDisk& disk) {
  PARAMO_RETURN_IF_ERROR(CheckLogOptions(options));
  PARAMO_RETURN_IF_ERROR(disk.MakeDirectory(options.path));
  PARAMO_ASSIGN_OR_RETURN(auto names, ListSegments(disk, options.path));
  OpenedLog opened;
  PARAMO_ASSIGN_OR_RETURN(opened.buffer, OpenLogBuffer(options, disk));
  PARAMO_RETURN_IF_ERROR(
      LogOpener(options, disk, std::move(names), opened).Run());
  if (options.on_recovered) {
    PARAMO_RETURN_IF_ERROR(options.on_recovered(*opened.recovery));
  }
  if (opened.buffer != nullptr) {
    opened.buffer->Forget(opened.position, options.run);
  }
  return opened;
}

}  // namespace paramo
