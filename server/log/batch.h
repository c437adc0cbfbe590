// The batch under construction, and the blocks that it is made of.
#pragma once

#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "absl/container/inlined_vector.h"
#include "absl/types/span.h"
#include "common/base/mutex.h"
#include "common/mem/rope.h"
#include "server/log/buffer.h"
#include "server/log/record.h"
#include "server/log/segment.h"

namespace paramo {

// Blocks of kLogBlockBytes: those of the buffer, and of malloc when these are
// all in use. The last given is the first taken: it is the one that the cache
// still has. Any thread.
class LogBlockPool {
 public:
  LogBlockPool() = default;
  ~LogBlockPool();
  LogBlockPool(const LogBlockPool&) = delete;
  LogBlockPool& operator=(const LogBlockPool&) = delete;

  // Once, before a block is taken; `buffer` outlives the pool. It may be larger
  // than what is to be used.
  void Add(const LogBuffer& buffer, size_t blocks_max);

  uint8_t* Take();
  void Give(uint8_t* block);
  // Fills the buffer's idle blocks with zeros, and each of its other blocks
  // when it is given back.
  void ZeroBuffer();
  std::optional<uint16_t> IndexInBuffer(const uint8_t* block) const {
    return buffer_ == nullptr ? std::nullopt : buffer_->IndexOf(block);
  }

 private:
  const LogBuffer* buffer_ = nullptr;  // fixed by Add
  size_t blocks_max_ = 0;              // likewise
  Mutex mu_;
  std::vector<uint8_t*> kept_ ABSL_GUARDED_BY(mu_);  // idle, of the buffer
  std::vector<uint8_t*> idle_ ABSL_GUARDED_BY(mu_);  // kLogIdleBytesMax at most
  std::vector<uint8_t*> to_zero_ ABSL_GUARDED_BY(mu_);  // in use, of the buffer
};

// Room within a batch for one record; in pieces where it crosses blocks.
using LogRoom = absl::InlinedVector<iovec, 2>;

// Copies a record into its room, which it must fill exactly.
void CopyRecord(const RecordHeader& header, absl::Span<const Piece> payload,
                const LogRoom& room);

// A header's room, then records. Used under the log's lock until the writer
// takes it; only rooms that were handed out are filled without it.
class LogBatch {
 public:
  struct Record {
    ShardId shard;
    uint16_t kind;
    Lsn lsn;
    uint64_t offset;  // from the batch's first byte
  };

  // `buffer`: notes what is in the batch, under `number`. Null: it does not
  // outlive the process, or something before it does not. `position`: where it
  // will lie in the stream; `file_offset`: and in its segment. It lies at the
  // same place of a page here, so that the disk can take its pages as they are.
  LogBatch(LogBlockPool& pool, LogBuffer* buffer, uint64_t number,
           uint64_t position, uint64_t file_offset);
  ~LogBatch();
  LogBatch(const LogBatch&) = delete;
  LogBatch& operator=(const LogBatch&) = delete;

  LogRoom Reserve(const RecordHeader& header);

  // The records in the first `bytes` are copied, and so are those of the batch
  // before. `records_crc`: as it was after the last of them. Returns whether
  // they all outlive the process from here on.
  bool Keep(size_t bytes, uint32_t records_crc);
  bool is_kept() const { return kept_; }

  // Completes the batch's header; then all of its bytes, in order.
  absl::Span<const iovec> Finish(const BatchHeader& header);

  // They are in a segment: gives the blocks back. The rest stays.
  void OnWritten();

  uint64_t position() const { return position_; }
  size_t bytes() const { return bytes_; }  // its header included; 0 = nothing
  bool empty() const { return records_.empty(); }
  absl::Span<const Record> records() const { return records_; }
  uint32_t records_crc() const { return records_crc_; }  // BatchHeader's

  bool rolls = false;   // it is the first of a segment
  bool sync = false;    // one of its records asks for it
  bool waited = false;  // somebody waits until it is written
  size_t copying = 0;   // rooms handed out and not passed to Keep yet

 private:
  void Extend(size_t size, LogRoom& room);
  void AddBlock();
  uint8_t* BlockOf(size_t index) const;  // as the pool gave it
  // What can still be written to the last block.
  size_t RoomInBlock() const;

  LogBlockPool& pool_;
  LogBuffer* const buffer_;
  const uint64_t number_;
  const uint64_t position_;
  const size_t skipped_;       // bytes of the first block that are not used
  bool kept_;                  // every block so far is of the buffer
  std::vector<iovec> blocks_;  // iov_len: bytes used
  std::vector<Record> records_;
  uint32_t records_crc_ = 0;
  size_t bytes_ = 0;
};

}  // namespace paramo
