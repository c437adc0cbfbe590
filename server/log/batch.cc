#include "server/log/batch.h"

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <new>

#include "common/base/check.h"
#include "common/base/limits.h"
#include "server/log/disk.h"

namespace paramo {

LogBlockPool::~LogBlockPool() {
  for (uint8_t* block : idle_) std::free(block);
}

void LogBlockPool::Add(const LogBuffer& buffer, size_t blocks_max) {
  buffer_ = &buffer;
  blocks_max_ = blocks_max;
  MutexLock lock(mu_);
  for (size_t i = std::min(buffer.blocks(), blocks_max); i-- > 0;)
    kept_.push_back(buffer.Block(i));
}

uint8_t* LogBlockPool::Take() {
  {
    MutexLock lock(mu_);
    std::vector<uint8_t*>& blocks = kept_.empty() ? idle_ : kept_;
    if (!blocks.empty()) {
      uint8_t* block = blocks.back();
      blocks.pop_back();
      return block;
    }
  }
  auto* block =
      static_cast<uint8_t*>(std::aligned_alloc(kLogPageBytes, kLogBlockBytes));
  if (block == nullptr) throw std::bad_alloc();  // as every container does
  return block;
}

void LogBlockPool::Give(uint8_t* block) {
  {
    MutexLock lock(mu_);
    if (IndexInBuffer(block)) {
      if (std::erase(to_zero_, block) > 0)
        std::fill_n(block, kLogBlockBytes, 0);
      kept_.push_back(block);
      return;
    }
    if ((idle_.size() + 1) * kLogBlockBytes <= kLogIdleBytesMax) {
      idle_.push_back(block);
      return;
    }
  }
  std::free(block);
}

// A block leaves the pool while it is filled, so that no append waits for that.
void LogBlockPool::ZeroBuffer() {
  for (size_t i = 0; buffer_ != nullptr && i < buffer_->blocks(); ++i) {
    uint8_t* block = buffer_->Block(i);
    bool taken = false;
    {
      MutexLock lock(mu_);
      taken = std::erase(kept_, block) > 0;
      if (!taken && i < blocks_max_) {
        to_zero_.push_back(block);
        continue;
      }
    }
    // Writing to a block that was never used would make its pages dirty.
    if (block[0] != 0 ||
        std::memcmp(block, block + 1, kLogBlockBytes - 1) != 0) {
      std::fill_n(block, kLogBlockBytes, 0);
    }
    MutexLock lock(mu_);
    if (taken) kept_.insert(kept_.begin(), block);
  }
}

namespace {

// Fills the pieces of a room from front to back.
class RoomWriter {
 public:
  explicit RoomWriter(const LogRoom& room) : room_(room) {}

  void Write(const void* data, size_t size) {
    auto* from = static_cast<const uint8_t*>(data);
    while (size > 0) {
      const iovec& piece = room_[piece_];
      const size_t part = std::min(size, piece.iov_len - used_);
      std::memcpy(static_cast<uint8_t*>(piece.iov_base) + used_, from, part);
      from += part;
      size -= part;
      used_ += part;
      if (used_ == piece.iov_len) ++piece_, used_ = 0;
    }
  }

  bool full() const { return piece_ == room_.size(); }

 private:
  const LogRoom& room_;
  size_t piece_ = 0;
  size_t used_ = 0;
};

}  // namespace

void CopyRecord(const RecordHeader& header, absl::Span<const Piece> payload,
                const LogRoom& room) {
  RoomWriter writer(room);
  writer.Write(&header, sizeof(header));
  size_t left = LoggedPayloadBytes(header);
  for (const Piece& piece : payload) {
    if (left == 0) break;
    const size_t part = std::min(left, piece.size);
    writer.Write(piece.data, part);
    left -= part;
  }
  if (header.unlogged > 0) {
    const uint32_t sum = SumLogged(header, payload);
    writer.Write(&sum, sizeof(sum));
  }
  PARAMO_CHECK(writer.full());
}

LogBatch::LogBatch(LogBlockPool& pool, LogBuffer* buffer, uint64_t number,
                   uint64_t position, uint64_t file_offset)
    : pool_(pool),
      buffer_(buffer),
      number_(number),
      position_(position),
      skipped_(file_offset % kLogPageBytes),
      kept_(buffer != nullptr) {
  if (kept_) buffer_->Begin(number_, position_, skipped_);
}

// Of a batch that could not be written the buffer has the records for the next
// process: its blocks are not used again.
LogBatch::~LogBatch() {
  for (size_t i = 0; i < blocks_.size(); ++i) {
    if (!pool_.IndexInBuffer(BlockOf(i))) pool_.Give(BlockOf(i));
  }
}

void LogBatch::OnWritten() {
  for (size_t i = 0; i < blocks_.size(); ++i) pool_.Give(BlockOf(i));
  blocks_.clear();
}

bool LogBatch::Keep(size_t bytes, uint32_t records_crc) {
  if (kept_) buffer_->SetBytes(number_, bytes, records_crc);
  return kept_;
}

LogRoom LogBatch::Reserve(const RecordHeader& header) {
  LogRoom room;
  if (bytes_ == 0) Extend(sizeof(BatchHeader), room);
  room.clear();
  records_.push_back({header.shard, header.kind, header.lsn, bytes_});
  records_crc_ = SumRecord(records_crc_, header);
  Extend(LoggedBytes(header), room);
  return room;
}

void LogBatch::Extend(size_t size, LogRoom& room) {
  bytes_ += size;
  while (size > 0) {
    if (blocks_.empty() || RoomInBlock() == 0) AddBlock();
    iovec& block = blocks_.back();
    const size_t part = std::min(size, RoomInBlock());
    room.push_back(
        {static_cast<uint8_t*>(block.iov_base) + block.iov_len, part});
    block.iov_len += part;
    size -= part;
  }
}

uint8_t* LogBatch::BlockOf(size_t index) const {
  return static_cast<uint8_t*>(blocks_[index].iov_base) -
         (index == 0 ? skipped_ : 0);
}

size_t LogBatch::RoomInBlock() const {
  return kLogBlockBytes - blocks_.back().iov_len -
         (blocks_.size() == 1 ? skipped_ : 0);
}

void LogBatch::AddBlock() {
  uint8_t* block = pool_.Take();
  blocks_.push_back({block + (blocks_.empty() ? skipped_ : 0), 0});
  if (!kept_) return;
  const std::optional<uint16_t> index = pool_.IndexInBuffer(block);
  if (index) buffer_->AddBlock(number_, *index);
  kept_ = index.has_value();
}

absl::Span<const iovec> LogBatch::Finish(const BatchHeader& header) {
  LogRoom unused;
  if (bytes_ == 0) Extend(sizeof(BatchHeader), unused);
  std::memcpy(blocks_.front().iov_base, &header, sizeof(header));
  return blocks_;
}

}  // namespace paramo
