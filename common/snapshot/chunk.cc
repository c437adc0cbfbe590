#include "common/snapshot/chunk.h"

#include <algorithm>
#include <cstring>
#include <span>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/crc32c.h"
#include "common/snapshot/chunk_part.h"

namespace paramo {
namespace {

constexpr size_t kBlockBytesMax = 1 << 20;
constexpr size_t kChecksumBytes = sizeof(uint32_t);
constexpr size_t kBlocksPerRead = 8;  // amortizes the latency of an S3 request

// The record bytes of every block but the last.
size_t BlockBytes(const Chunk& chunk) {
  return std::max<size_t>(1, kBlockBytesMax / chunk.record_bytes) *
         chunk.record_bytes;
}

// Starting from the id makes the first block of a misplaced file fail.
uint32_t InitialChecksum(const Chunk& chunk) {
  return Crc32c(&chunk.id, sizeof chunk.id);
}

uint64_t PartBytes(const Chunk& chunk) {
  return kBlocksPerRead * (BlockBytes(chunk) + kChecksumBytes);
}

// `blocks` start at `offset` in the file, and `checksum` precedes them.
absl::Status VisitBlocks(
    const BlobStore& store, const Chunk& chunk, uint64_t offset,
    absl::string_view blocks, uint32_t& checksum,
    absl::FunctionRef<absl::Status(absl::string_view records)> visit) {
  const size_t stride = BlockBytes(chunk) + kChecksumBytes;
  for (size_t at = 0; at < blocks.size(); at += stride) {
    const size_t bytes = std::min(stride, blocks.size() - at) - kChecksumBytes;
    checksum = Crc32c(&blocks[at], bytes, checksum);
    const bool last = offset + at + stride >= chunk.file_bytes();
    if (std::memcmp(&checksum, &blocks[at + bytes], kChecksumBytes) != 0 ||
        (last && checksum != chunk.crc32c)) {
      return absl::DataLossError(absl::StrCat(
          store.UrlOf(chunk.key()),
          ": checksum mismatch in the block at offset ", offset + at));
    }
    PARAMO_RETURN_IF_ERROR(visit(blocks.substr(at, bytes)));
  }
  return absl::OkStatus();
}

}  // namespace

std::string Chunk::key() const {
  return absl::StrCat(ChunkFolder(snapshot_id), "/",
                      absl::Hex(id, absl::kZeroPad16));
}

uint64_t Chunk::file_bytes() const {
  const uint64_t payload = records * record_bytes;
  const uint64_t block = BlockBytes(*this);
  return payload + (payload + block - 1) / block * kChecksumBytes;
}

std::string ChunkFolder(uint64_t snapshot_id) {
  return absl::StrCat("chunks/", absl::Hex(snapshot_id, absl::kZeroPad16));
}

ChunkWriter::ChunkWriter(BlobStore& store, uint64_t snapshot_id,
                         size_t record_bytes, uint64_t chunk_bytes_max)
    : store_(store),
      chunk_bytes_max_(chunk_bytes_max),
      open_{.snapshot_id = snapshot_id, .record_bytes = record_bytes} {}

absl::Status ChunkWriter::Append(absl::string_view records) {
  PARAMO_CHECK(records.size() % open_.record_bytes == 0);
  const size_t block_bytes = BlockBytes(open_);
  while (!records.empty()) {
    block_.reserve(block_bytes + kChecksumBytes);
    const size_t count = std::min(records.size(), block_bytes - block_.size());
    block_.append(records.data(), count);
    records.remove_prefix(count);
    if (block_.size() == block_bytes) PARAMO_RETURN_IF_ERROR(WriteBlock());
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<Chunk>> ChunkWriter::Finish() {
  if (!block_.empty()) PARAMO_RETURN_IF_ERROR(WriteBlock());
  if (blob_ != nullptr) PARAMO_RETURN_IF_ERROR(CommitChunk());
  return committed_;
}

absl::Status ChunkWriter::WriteBlock() {
  if (blob_ == nullptr) {
    open_.id = MakeRandomId();
    open_.records = 0;
    open_.crc32c = InitialChecksum(open_);
    PARAMO_ASSIGN_OR_RETURN(blob_, store_.Create(open_.key()));
  }
  open_.records += block_.size() / open_.record_bytes;
  open_.crc32c = Crc32c(block_.data(), block_.size(), open_.crc32c);
  block_.append(reinterpret_cast<const char*>(&open_.crc32c), kChecksumBytes);
  PARAMO_RETURN_IF_ERROR(blob_->Append(block_));
  block_.clear();
  return open_.file_bytes() >= chunk_bytes_max_ ? CommitChunk()
                                                : absl::OkStatus();
}

absl::Status ChunkWriter::CommitChunk() {
  PARAMO_RETURN_IF_ERROR(blob_->Commit());
  blob_.reset();
  committed_.push_back(open_);
  return absl::OkStatus();
}

absl::Status CheckChunkSize(BlobStore& store, const Chunk& chunk) {
  const absl::StatusOr<uint64_t> size = store.Size(chunk.key());
  if (absl::IsNotFound(size.status())) {
    return absl::DataLossError(store.UrlOf(chunk.key()) + " is missing");
  }
  if (!size.ok() || *size == chunk.file_bytes()) return size.status();
  return absl::DataLossError(absl::StrCat(
      store.UrlOf(chunk.key()), " ends at offset ", *size,
      ", but the manifest requires ", chunk.file_bytes(), " bytes"));
}

absl::Status ReadChunk(
    BlobStore& store, const Chunk& chunk,
    absl::FunctionRef<absl::Status(absl::string_view records)> visit) {
  PARAMO_RETURN_IF_ERROR(CheckChunkSize(store, chunk));
  const uint64_t end = chunk.file_bytes();
  uint32_t checksum = InitialChecksum(chunk);
  std::string buffer;
  for (uint64_t offset = 0; offset < end; offset += buffer.size()) {
    buffer.resize(std::min(end - offset, PartBytes(chunk)));
    PARAMO_RETURN_IF_ERROR(store.Read(chunk.key(), offset, std::span(buffer)));
    PARAMO_RETURN_IF_ERROR(
        VisitBlocks(store, chunk, offset, buffer, checksum, visit));
  }
  return absl::OkStatus();
}

uint64_t CountChunkParts(const Chunk& chunk) {
  return (std::max<uint64_t>(chunk.file_bytes(), 1) - 1) / PartBytes(chunk) + 1;
}

absl::Status ReadChunkPart(
    BlobStore& store, const Chunk& chunk, uint64_t part, std::string& buffer,
    absl::FunctionRef<absl::Status(absl::string_view records)> visit) {
  if (part == 0) PARAMO_RETURN_IF_ERROR(CheckChunkSize(store, chunk));
  const uint64_t offset = part * PartBytes(chunk);
  const size_t before = part == 0 ? 0 : kChecksumBytes;
  buffer.resize(before +
                std::min(chunk.file_bytes() - offset, PartBytes(chunk)));
  absl::Status read =
      store.Read(chunk.key(), offset - before, std::span(buffer));
  if (!read.ok()) {
    // A missing or short file gives the same error in every part.
    const absl::Status size = CheckChunkSize(store, chunk);
    return absl::IsDataLoss(size) ? size : read;
  }
  uint32_t checksum = InitialChecksum(chunk);
  std::memcpy(&checksum, buffer.data(), before);
  return VisitBlocks(store, chunk, offset,
                     absl::string_view(buffer).substr(before), checksum, visit);
}

absl::Status CopyChunk(
    BlobStore& from, BlobStore& to, const Chunk& chunk,
    absl::FunctionRef<absl::Status(absl::string_view records)> visit) {
  PARAMO_ASSIGN_OR_RETURN(const auto blob, to.Create(chunk.key()));
  uint32_t checksum = InitialChecksum(chunk);
  PARAMO_RETURN_IF_ERROR(ReadChunk(from, chunk, [&](absl::string_view records) {
    checksum = Crc32c(records.data(), records.size(), checksum);
    PARAMO_RETURN_IF_ERROR(blob->Append(records));
    PARAMO_RETURN_IF_ERROR(blob->Append(
        {reinterpret_cast<const char*>(&checksum), kChecksumBytes}));
    return visit(records);
  }));
  return blob->Commit();
}

}  // namespace paramo
