#include "server/log/tail.h"

#include <algorithm>
#include <cstring>
#include <string>

#include "server/log/mark.h"

namespace paramo {
namespace {

// A kernel that does not tell its id has always restarted.
bool IsOfBoot(const SegmentHeader& header, const std::string& boot_id) {
  const absl::string_view written(
      header.boot_id, strnlen(header.boot_id, sizeof(header.boot_id)));
  return written == boot_id && boot_id != "unknown";
}

// Looks at single places of the newest segment.
class SegmentProbe {
 public:
  SegmentProbe(LogDisk& disk, const std::string& dir, const SegmentName& name)
      : disk_(disk),
        dir_(dir),
        name_(name),
        file_(disk.Open(dir, name.Format())) {
    SegmentHeader header;
    is_readable_ = Read(name.first_position, header);
    if (is_readable_ && Check(header)) header_ = header;
  }

  bool is_readable() const { return is_readable_; }
  const std::optional<SegmentHeader>& header() const { return header_; }
  uint64_t body() const { return name_.first_position + sizeof(SegmentHeader); }

  // Returns nullopt unless a valid batch header lies at `position`.
  std::optional<uint64_t> EndOfBatchAt(uint64_t position) const {
    BatchHeader batch;
    if (!Read(position, batch) || !Check(batch) || batch.position != position ||
        (header_ && batch.segment_crc != header_->crc32c)) {
      return std::nullopt;
    }
    return position + sizeof(batch) + batch.bytes;
  }

  bool IsWholeBatch(uint64_t begin, uint64_t end) const {
    const auto bytes =
        disk_.Map(dir_, name_.Format(), end - name_.first_position);
    if (!bytes.ok()) return false;
    const auto scan = ScanSegment(name_, bytes->bytes, end);
    return scan.ok() && (scan->bad.empty() || scan->bad.back().batch < begin);
  }

 private:
  template <typename Header>
  bool Read(uint64_t position, Header& header) const {
    const uint64_t offset = position - name_.first_position;
    return file_.ok() && (*file_)->Read(offset, sizeof(header), &header).ok();
  }

  LogDisk& disk_;
  const std::string& dir_;
  const SegmentName name_;
  const absl::StatusOr<std::unique_ptr<LogFile>> file_;
  bool is_readable_ = false;
  std::optional<SegmentHeader> header_;
};

// The writer notes each batch in the buffer before it writes the next one.
TailEvidence::Buffer CompareBuffer(const LogBuffer& buffer,
                                   const SegmentProbe& segment) {
  using Buffer = TailEvidence::Buffer;
  const bool is_earlier = buffer.written() < segment.body();
  // A damaged header does not say whose buffer this is.
  if (!segment.is_readable() || (is_earlier && !segment.header())) {
    return Buffer::kUnusable;
  }
  const std::optional<uint64_t> next =
      segment.EndOfBatchAt(std::max(buffer.written(), segment.body()));
  if (!next || !segment.EndOfBatchAt(*next)) return Buffer::kCurrent;
  return is_earlier ? Buffer::kOfEarlierSegment : Buffer::kBehind;
}

}  // namespace

LogTail ExamineTail(const LogOptions& options, LogDisk& disk,
                    const SegmentName& newest, const LogBuffer* buffer) {
  const SegmentProbe segment(disk, options.path, newest);
  const std::optional<SegmentHeader>& header = segment.header();
  const bool found = buffer != nullptr && buffer->found();
  TailEvidence evidence;
  evidence.same_boot = !header || IsOfBoot(*header, options.boot_id);
  evidence.had_buffer = header ? header->has_buffer != 0 : found;
  evidence.buffer =
      found ? CompareBuffer(*buffer, segment) : TailEvidence::Buffer::kUnusable;
  if (disk.HasKernelFiles()) {
    evidence.buffer_stamp = ExitStamp::Read(options.path + "/" + kLogBufferName,
                                            LogBuffer::kStampOffset);
    evidence.mark_stamp =
        ExitStamp::Read(options.mark_path, LogMark::kStampOffset);
  }

  LogTail tail;
  tail.verdict = JudgeTail(evidence);
  tail.header = header;
  tail.sync_failed = found && evidence.had_buffer && buffer->sync_failed();
  if (!tail.verdict.uses_buffer) return tail;
  tail.end = std::max(buffer->written(), segment.body());
  tail.leftover = buffer->Leftover();
  // A whole batch is never cut unless the buffer has its records too.
  const uint64_t covered =
      tail.end + sizeof(BatchHeader) + tail.leftover.size();
  const std::optional<uint64_t> next = segment.EndOfBatchAt(tail.end);
  if (next && *next > covered && segment.IsWholeBatch(tail.end, *next)) {
    tail.end = *next;
    tail.leftover = {};
  }
  return tail;
}

}  // namespace paramo
