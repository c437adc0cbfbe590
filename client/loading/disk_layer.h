// A layer on disk, as one run of the servers' row store. Its page index and its
// key filter stay in memory, and the kernel caches its pages.
#pragma once

#include <cstddef>
#include <memory>

#include "client/loading/layer.h"
#include "common/store/pages/page_store.h"

namespace paramo::serving {

struct DiskLayerOptions {
  size_t value_bytes = 0;
  size_t filter_bytes = 0;
  size_t sort_bytes = size_t{16} << 20;  // larger layers are merged from parts
  Continue proceed = absl::OkStatus;     // polled during that merge
};

// `pages` must outlive the layer. Errors: those of the disk.
absl::StatusOr<std::unique_ptr<LayerBuilder>> BuildOnDisk(
    PageStore& pages, const DiskLayerOptions& options);

}  // namespace paramo::serving
