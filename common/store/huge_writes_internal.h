// Direct writes of SST files, from huge pages. The disk is told of each piece
// of memory by itself, and takes some 250 in one request: 4 MiB in RocksDB's
// own buffer are 1,024 pieces, here they are two. That is worth a copy
// (docs/internals/profiles.md, "What storing rows costs").
#pragma once

#include <cstddef>
#include <memory>

#include <rocksdb/env.h>

namespace paramo {

inline constexpr size_t kHugeWriteBytes = size_t{4} << 20;  // at most

// The default Env but for that. It outlives the files that it opens.
std::unique_ptr<rocksdb::Env> MakeHugeWritesEnv();

}  // namespace paramo
