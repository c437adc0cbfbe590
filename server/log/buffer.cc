#include "server/log/buffer.h"

#include <algorithm>
#include <cstring>
#include <new>

#include "common/base/limits.h"
#include "common/base/status.h"
#include "server/log/disk.h"
#include "server/log/record.h"
#include "server/log/segment.h"

namespace paramo {
namespace {

constexpr size_t kNotesBytes = kLogPageBytes;
constexpr size_t kBlocksMax = 512;  // as the format has it
static_assert(kLogKeptBytes / kLogBlockBytes <= kBlocksMax);
constexpr char kMagic[] = "PARAMBUF";  // 8 bytes, without the 0
constexpr uint32_t kFormatVersion = 4;
constexpr uint32_t kFormatWithoutParity = 3;

// Positions and sizes must change with a single store, so each carries its own
// check: the top byte is the XOR of the other seven.
uint64_t WithParity(uint64_t value) {
  uint64_t parity = value ^ (value >> 32);
  parity ^= parity >> 16;
  parity ^= parity >> 8;
  return value | (parity << 56);
}

uint64_t ValueOf(const std::atomic<uint64_t>& word) {
  return word.load(std::memory_order_acquire) & (~uint64_t{0} >> 8);
}

// Whole records at the front of `bytes`.
size_t WholeRecords(const std::string& bytes) {
  size_t at = 0;
  while (bytes.size() - at >= sizeof(RecordHeader)) {
    RecordHeader header;
    std::memcpy(&header, bytes.data() + at, sizeof(header));
    if (LoggedBytes(header) > bytes.size() - at) break;
    at += LoggedBytes(header);
  }
  return at;
}

uint64_t SealOfBatch(uint64_t position, uint32_t records_crc) {
  return position << 32 | records_crc;
}

// Returns the size of the intact records at the front of `records` that `seal`
// describes, or 0. Later ones were not acknowledged. `records` are whole.
size_t MeasureSealed(const std::string& records, uint64_t position,
                     uint64_t seal) {
  const auto* bytes = reinterpret_cast<const uint8_t*>(records.data());
  uint32_t records_crc = 0;
  for (size_t at = 0; at < records.size();) {
    RecordHeader header;
    std::memcpy(&header, bytes + at, sizeof(header));
    if (!CheckLogged(header, bytes + at + sizeof(header))) break;
    at += LoggedBytes(header);
    records_crc = SumRecord(records_crc, header);
    if (SealOfBatch(position, records_crc) == seal) return at;
  }
  return 0;
}

}  // namespace

// Written while the process may be killed between any two stores. `bytes` comes
// last, with release: who finds it finds the blocks that it speaks of. It is 0
// when a new `position` is there, which makes the note count again.
struct LogBuffer::Note {
  std::atomic<uint64_t> position;  // in the stream, of the batch's header
  std::atomic<uint64_t> bytes;     // complete, a batch header's room included
  uint16_t block_count;
  uint16_t skipped;  // bytes of the first block
  uint16_t blocks[kBlocksMax];
};

struct LogBuffer::Notes {
  char magic[8];
  uint32_t format_version;
  uint32_t sync_failed;
  char boot_id[40];
  std::atomic<uint64_t> written;  // position up to which segments are written
  Note notes[2];
};

// Shares a sector with the exit stamp, so it is as recent as the stamp. Each
// word is stored after what it describes, and before that is acknowledged.
struct LogBuffer::Seal {
  uint64_t run;
  std::atomic<uint64_t> written;
  std::atomic<uint64_t> batches[2];  // SealOfBatch for each note; 0 = none
};

absl::StatusOr<std::unique_ptr<LogBuffer>> LogBuffer::Open(
    LogDisk& disk, const std::string& dir, size_t bytes,
    const std::string& boot_id) {
  static_assert(sizeof(Notes) + sizeof(Seal) <= kStampOffset);
  static_assert(std::atomic<uint64_t>::is_always_lock_free);
  PARAMO_ASSIGN_OR_RETURN(
      LogMemory memory,
      disk.MapShared(dir, kLogBufferName,
                     kNotesBytes + bytes / kLogBlockBytes * kLogBlockBytes));
  return std::unique_ptr<LogBuffer>(new LogBuffer(std::move(memory), boot_id));
}

LogBuffer::LogBuffer(LogMemory memory, const std::string& boot_id)
    : memory_(std::move(memory)),
      notes_(reinterpret_cast<Notes*>(memory_.bytes.data())),
      seal_(reinterpret_cast<Seal*>(memory_.bytes.data() + kStampOffset) - 1),
      blocks_(std::min(kBlocksMax,
                       (memory_.bytes.size() - kNotesBytes) / kLogBlockBytes)) {
  std::copy_n(boot_id.begin(), std::min(boot_id.size(), sizeof(boot_id_)),
              boot_id_);
  found_ = HasKnownFormat() &&
           std::memcmp(notes_->boot_id, boot_id_, sizeof(boot_id_)) == 0 &&
           boot_id != "unknown";
  if (!found_) return;
  std::optional<std::string> leftover = ReadLeftover();
  found_ = leftover.has_value();
  if (found_) leftover_ = *std::move(leftover);
}

uint64_t LogBuffer::run() const { return seal_->run; }

bool LogBuffer::TryVerify() {
  if (!HasKnownFormat() || notes_->sync_failed != 0 ||
      written() < seal_->written) {
    return false;
  }
  const size_t older =
      ValueOf(notes_->notes[0].position) > ValueOf(notes_->notes[1].position);
  std::optional<std::string> first = ReadSealedRecords(older);
  const std::optional<std::string> second = ReadSealedRecords(1 - older);
  if (!first || !second) return false;
  leftover_ = *std::move(first) + *second;
  found_ = true;
  return true;
}

bool LogBuffer::HasKnownFormat() const {
  return std::memcmp(notes_->magic, kMagic, sizeof(notes_->magic)) == 0 &&
         (notes_->format_version == kFormatWithoutParity ||
          (notes_->format_version == kFormatVersion && HasValidParity()));
}

bool LogBuffer::HasValidParity() const {
  const auto valid = [](const std::atomic<uint64_t>& word) {
    return word == WithParity(ValueOf(word));
  };
  for (const Note& note : notes_->notes) {
    if (!valid(note.position) || !valid(note.bytes)) return false;
  }
  return valid(notes_->written);
}

LogBuffer::Note& LogBuffer::NoteOf(uint64_t batch) const {
  return notes_->notes[batch % 2];
}

std::optional<std::string> LogBuffer::ReadLeftover() const {
  const Note* older = &notes_->notes[0];
  const Note* newer = &notes_->notes[1];
  if (ValueOf(older->position) > ValueOf(newer->position)) {
    std::swap(older, newer);
  }
  std::string records;
  for (const Note* note : {older, newer}) {
    if (ValueOf(note->position) < written()) continue;
    const std::optional<std::string> batch = ReadRecords(*note);
    if (!batch) return std::nullopt;
    records += *batch;
  }
  return records;
}

std::optional<std::string> LogBuffer::ReadRecords(const Note& note) const {
  uint64_t left = ValueOf(note.bytes);
  size_t skipped = note.skipped;
  std::string batch;
  for (uint32_t i = 0; i < std::min<size_t>(note.block_count, blocks_) &&
                       note.blocks[i] < blocks_ && left > 0;
       ++i) {
    const size_t part = std::min<uint64_t>(left, kLogBlockBytes - skipped);
    const uint8_t* begin = Block(note.blocks[i]) + skipped;
    batch.append(reinterpret_cast<const char*>(begin), part);
    left -= part;
    skipped = 0;
  }
  if (left > 0) return std::nullopt;
  batch.erase(0, sizeof(BatchHeader));
  if (WholeRecords(batch) != batch.size()) return std::nullopt;
  return batch;
}

// Returns the acknowledged records of a note that no segment has, or nullopt if
// the file lacks one.
std::optional<std::string> LogBuffer::ReadSealedRecords(size_t index) const {
  const uint64_t seal = seal_->batches[index];
  // A seal has the low half of its position, which lies close to `written`.
  const auto ahead = static_cast<int32_t>((seal >> 32) - written());
  if (seal == 0 || ahead < 0) return "";
  const Note& note = notes_->notes[index];
  std::optional<std::string> records = ReadRecords(note);
  if (!records) return std::nullopt;
  records->resize(MeasureSealed(*records, ValueOf(note.position), seal));
  return records->empty() ? std::nullopt : std::move(records);
}

void LogBuffer::NoteFailedSync() { notes_->sync_failed = 1; }

bool LogBuffer::sync_failed() const {
  return found_ && notes_->sync_failed != 0;
}

uint64_t LogBuffer::written() const { return ValueOf(notes_->written); }

// A new one is not believed before it says how far the segments are written:
// who finds it after a kill would take them for empty.
void LogBuffer::Forget(uint64_t written, uint64_t run) {
  seal_->run = run;
  if (!found_) std::memset(notes_->magic, 0, sizeof(notes_->magic));
  std::atomic_thread_fence(std::memory_order_seq_cst);
  SetWritten(written);  // with this nothing counts, whatever happens now
  for (Note& note : notes_->notes) {
    note.bytes.store(0, std::memory_order_release);
    note.position.store(0, std::memory_order_release);
  }
  for (auto& seal : seal_->batches) seal.store(0, std::memory_order_release);
  std::string().swap(leftover_);
  // The version promises parity, so it is stored after the words above.
  std::atomic_thread_fence(std::memory_order_seq_cst);
  notes_->sync_failed = 0;
  notes_->format_version = kFormatVersion;
  std::memcpy(notes_->boot_id, boot_id_, sizeof(boot_id_));
  std::atomic_thread_fence(std::memory_order_seq_cst);
  std::memcpy(notes_->magic, kMagic, sizeof(notes_->magic));
}

uint8_t* LogBuffer::Block(size_t index) const {
  return memory_.bytes.data() + kNotesBytes + index * kLogBlockBytes;
}

std::optional<uint16_t> LogBuffer::IndexOf(const uint8_t* block) const {
  const uint8_t* first = Block(0);
  if (block < first || block >= first + blocks_ * kLogBlockBytes)
    return std::nullopt;
  return static_cast<uint16_t>(static_cast<size_t>(block - first) /
                               kLogBlockBytes);
}

void LogBuffer::Begin(uint64_t batch, uint64_t position, size_t skipped) {
  Note& note = NoteOf(batch);
  note.bytes.store(0, std::memory_order_release);
  note.position.store(WithParity(position), std::memory_order_release);
  note.block_count = 0;
  note.skipped = static_cast<uint16_t>(skipped);
}

void LogBuffer::AddBlock(uint64_t batch, uint16_t block) {
  Note& note = NoteOf(batch);
  note.blocks[note.block_count++] = block;
}

void LogBuffer::SetBytes(uint64_t batch, uint64_t bytes, uint32_t records_crc) {
  Note& note = NoteOf(batch);
  note.bytes.store(WithParity(bytes), std::memory_order_release);
  seal_->batches[batch % 2].store(
      SealOfBatch(ValueOf(note.position), records_crc),
      std::memory_order_release);
}

void LogBuffer::SetWritten(uint64_t position) {
  notes_->written.store(WithParity(position), std::memory_order_release);
  seal_->written.store(position, std::memory_order_release);
}

}  // namespace paramo
