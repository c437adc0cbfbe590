#include "server/serving/layer_cache.h"

#include <malloc.h>

#include <algorithm>
#include <utility>

#include "common/base/status.h"
#include "server/serving/disk_layer.h"
#include "server/serving/memory_layer.h"

namespace paramo::serving {

LayerCache::LayerCache(uint64_t memory_bytes_max, const std::string& data_dir,
                       MetricsRegistry& metrics)
    : memory_bytes_max_(memory_bytes_max),
      memory_(metrics.AddGauge("paramo_serve_memory_bytes",
                               "Rows and indexes in memory.")),
      disk_(metrics.AddGauge("paramo_serve_disk_bytes",
                             "Rows that are served from disk.")),
      scratch_(data_dir) {}

template <typename T>
std::shared_ptr<const T> LayerCache::Track(std::unique_ptr<T> object,
                                           int64_t memory, int64_t disk) {
  memory_.Add(memory);
  disk_.Add(disk);
  return {object.release(), [this, memory, disk](const T* unused) {
            delete unused;
            memory_.Add(-memory);
            disk_.Add(-disk);
          }};
}

absl::StatusOr<std::shared_ptr<const Layer>> LayerCache::GetLayer(
    const LayerSource& source, Fill fill) {
  std::shared_ptr<const Layer> layer = layers_[source.id].lock();
  if (layer != nullptr && layer->disk_bytes() == 0) return layer;
  const bool fits = Admit(MemoryLayerBytes(source.size));
  if (layer != nullptr && !fits && !layer->damaged()) return layer;
  PARAMO_ASSIGN_OR_RETURN(auto built, Build(source, fits, fill));
  const uint64_t memory = built->memory_bytes();
  const uint64_t disk = built->disk_bytes();
  layer = Track(std::move(built), memory, disk);
  layers_[source.id] = layer;
  return layer;
}

absl::StatusOr<std::shared_ptr<const GraphIndex>> LayerCache::GetIndex(
    const std::string& id, uint64_t bytes, BuildIndex build) {
  std::shared_ptr<const GraphIndex> index = indexes_[id].lock();
  if (index != nullptr || !Admit(bytes)) return index;
  PARAMO_ASSIGN_OR_RETURN(auto built, build());
  index = Track(std::move(built), bytes, /*disk=*/0);
  indexes_[id] = index;
  return index;
}

uint64_t LayerCache::TakeSmallestRefusal() {
  return std::exchange(smallest_refusal_, kUnlimited);
}

bool LayerCache::HasRoomFor(uint64_t bytes) const {
  return bytes < memory_bytes_max_ &&
         memory_bytes() <= memory_bytes_max_ - bytes;
}

void LayerCache::Sweep() {
  scratch_.DeleteUnusedFiles();
  const uint64_t bytes = memory_bytes() + disk_bytes();
  if (std::exchange(swept_bytes_, bytes) == bytes) return;
  const auto unused = [](const auto& entry) { return entry.second.expired(); };
  std::erase_if(layers_, unused);
  std::erase_if(indexes_, unused);
  malloc_trim(0);
}

bool LayerCache::Admit(uint64_t bytes) {
  if (HasRoomFor(bytes)) return true;
  smallest_refusal_ = std::min(smallest_refusal_, bytes);
  return false;
}

absl::StatusOr<std::unique_ptr<Layer>> LayerCache::Build(
    const LayerSource& source, bool fits, Fill fill) {
  if (const auto builder = fits ? TryBuildInMemory(source.size) : nullptr) {
    const absl::Status filled = fill(*builder);
    if (filled.ok()) return builder->Finish();
    // The size of a shard is an estimate, which does not bind a disk layer.
    if (!absl::IsOutOfRange(filled)) return filled;
  }
  // At 10 bits per key, 1.3 % of the lookups of other keys read a page. A
  // smaller filter only costs more reads.
  const uint64_t filter_bytes =
      std::min(source.size.keys_max * 10 / 8, memory_bytes_max_ / 256);
  PARAMO_ASSIGN_OR_RETURN(PageStore* const pages, scratch_.Open());
  PARAMO_ASSIGN_OR_RETURN(
      const auto builder,
      BuildOnDisk(*pages,
                  {.value_bytes = source.size.value_bytes,
                   .filter_bytes = source.is_first ? 0 : filter_bytes}));
  PARAMO_RETURN_IF_ERROR(fill(*builder));
  return builder->Finish();
}

}  // namespace paramo::serving
