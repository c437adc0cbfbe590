// Reads a chunk in parts of about 8 MiB, which several threads can share.
#pragma once

#include <cstdint>
#include <string>

#include "common/snapshot/chunk.h"

namespace paramo {

// At least 1.
uint64_t CountChunkParts(const Chunk& chunk);

// Like ReadChunk for one part, with `buffer` as scratch space. A part continues
// from the stored checksum of the block before it, so only a caller that reads
// all parts has verified that their blocks belong to this chunk.
absl::Status ReadChunkPart(
    BlobStore& store, const Chunk& chunk, uint64_t part, std::string& buffer,
    absl::FunctionRef<absl::Status(absl::string_view records)> visit);

}  // namespace paramo
