// Applies the BufferPlan of memory_policy.h to a server's options.
#pragma once

#include <cstdint>

#include "server/service/server.h"

namespace paramo {

inline constexpr int64_t kMemoryLimitMin = int64_t{256} << 20;

// Returns `options` with a value for the memory limit, the thread count and
// each buffer size that is 0.
ServerOptions WithDerivedSizes(ServerOptions options);

// Returns the bytes of rows that are written to the store at a time.
uint64_t StoreBatchBytes(const ServerOptions& options);

// Returns how many such batches flushes write in parallel.
int StoreThreads(const ServerOptions& options);

// Bounds the free memory that malloc keeps. Affects the whole process; call it
// before threads start.
void LimitAllocator(uint64_t memory_limit);

}  // namespace paramo
