// Reads the chunks of a snapshot's layer on several threads, and adds this
// shard's rows to a LayerBuilder.
#pragma once

#include <cstddef>
#include <cstdint>

#include "client/loading/layered_table.h"
#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "common/snapshot/manifest.h"

namespace paramo::serving {

// The buffers of one thread: a read of 8 MiB, its copy, and a converted block.
inline constexpr uint64_t kChunkReaderBytes = uint64_t{18} << 20;

// Threads: any.
class LayerReader {
 public:
  // The calls in progress share `threads` - 1 threads besides their own.
  LayerReader(BlobStore& store, size_t threads, MetricsRegistry& metrics);

  // Adds layer `position` of `stored` in the codec of `table`, in any order.
  // Several threads call `proceed` at once, but one at a time calls `builder`.
  // Errors: the first of ReadChunk, `builder` and `proceed`
  absl::Status Read(const v1::ManifestTable& stored, int position,
                    const LayeredTable& table, const Continue& proceed,
                    LayerBuilder& builder);

  uint64_t rows_read() const { return rows_read_.Value(); }

 private:
  BlobStore& store_;
  Budget spare_threads_;
  Counter& rows_read_;
};

}  // namespace paramo::serving
