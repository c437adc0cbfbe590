#include "server/log/tail.h"

#include <algorithm>
#include <string>

#include "server/log/mark.h"

namespace paramo {
namespace {

// A kernel that does not tell its id has always restarted.
bool IsOfBoot(const SegmentHeader& header, const std::string& boot_id) {
  return BootIdOf(header) == boot_id && boot_id != "unknown";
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

  bool IsIntact(uint64_t begin, uint64_t end) const {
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

void ReadStamps(const LogOptions& options, const SegmentProbe& segment,
                const LogBuffer* buffer, TailEvidence& evidence) {
  evidence.buffer_stamp = ExitStamp::Read(options.path + "/" + kLogBufferName,
                                          LogBuffer::kStampOffset);
  evidence.mark_stamp =
      ExitStamp::Read(options.mark_path, LogMark::kStampOffset);
  const uint64_t writer = segment.header() ? segment.header()->run : 0;
  if (writer == 0) return;
  evidence.has_writers_stamp =
      evidence.had_buffer ? evidence.buffer_stamp == ExitStamp::State::kSet &&
                                buffer != nullptr && buffer->run() == writer
                          : evidence.mark_stamp == ExitStamp::State::kSet &&
                                LogMark::ReadRun(options.mark_path) == writer;
}

// Returns where the writer's stamp says that the segment ends, if the files
// have all the acknowledged records. `buffer` is null if the writer had none.
std::optional<uint64_t> VerifyEnd(const LogOptions& options,
                                  const SegmentProbe& segment,
                                  LogBuffer* buffer) {
  uint64_t written = 0;
  if (buffer != nullptr) {
    written = buffer->written();
  } else if (const auto mark = LogMark::Read(options.mark_path)) {
    written = mark->written;
  } else {
    return std::nullopt;
  }
  const uint64_t end = std::max(written, segment.body());
  if (!segment.IsIntact(/*begin=*/0, end)) return std::nullopt;
  if (buffer != nullptr &&
      (CompareBuffer(*buffer, segment) != TailEvidence::Buffer::kCurrent ||
       !buffer->TryVerify())) {
    return std::nullopt;
  }
  return end;
}

}  // namespace

LogTail ExamineTail(const LogOptions& options, LogDisk& disk,
                    const SegmentName& newest, LogBuffer* buffer) {
  const SegmentProbe segment(disk, options.path, newest);
  const std::optional<SegmentHeader>& header = segment.header();
  const auto is_found = [&] { return buffer != nullptr && buffer->found(); };
  TailEvidence evidence;
  evidence.same_boot = !header || IsOfBoot(*header, options.boot_id);
  evidence.had_buffer = header ? header->has_buffer != 0 : is_found();
  if (disk.HasKernelFiles()) ReadStamps(options, segment, buffer, evidence);
  std::optional<uint64_t> verified_end;
  if (!evidence.same_boot && evidence.has_writers_stamp) {
    verified_end =
        VerifyEnd(options, segment, evidence.had_buffer ? buffer : nullptr);
  }
  evidence.is_verified = verified_end.has_value();
  evidence.buffer = is_found() ? CompareBuffer(*buffer, segment)
                               : TailEvidence::Buffer::kUnusable;

  LogTail tail;
  tail.verdict = JudgeTail(evidence);
  tail.header = header;
  tail.sync_failed = is_found() && evidence.had_buffer && buffer->sync_failed();
  tail.end = verified_end.value_or(kNoEnd);
  if (!tail.verdict.uses_buffer) return tail;
  tail.end = std::max(buffer->written(), segment.body());
  tail.leftover = buffer->Leftover();
  // A whole batch is never cut unless the buffer has its records too.
  const uint64_t covered =
      tail.end + sizeof(BatchHeader) + tail.leftover.size();
  const std::optional<uint64_t> next = segment.EndOfBatchAt(tail.end);
  if (next && *next > covered && segment.IsIntact(tail.end, *next)) {
    tail.end = *next;
    tail.leftover = {};
  }
  return tail;
}

}  // namespace paramo
