#include "client/loading/layer_cache.h"

#include <malloc.h>

#include <algorithm>
#include <utility>

#include "client/loading/disk_layer.h"
#include "client/loading/memory_layer.h"
#include "common/base/status.h"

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
std::shared_ptr<T> LayerCache::Track(std::unique_ptr<T> object, int64_t memory,
                                     int64_t disk) {
  memory_.Add(memory);
  disk_.Add(disk);
  return {object.release(), [this, memory, disk](const T* unused) {
            delete unused;
            memory_.Add(-memory);
            disk_.Add(-disk);
          }};
}

absl::StatusOr<std::shared_ptr<const Layer>> LayerCache::GetLayer(
    const LayerSource& source, LoadContext& load, Fill fill) {
  const uint64_t bytes = MemoryLayerBytes(source.size);
  bool fits = false;
  for (;;) {
    PARAMO_RETURN_IF_ERROR(load.proceed());
    const MutexLock lock(mu_);
    std::shared_ptr<const Layer> layer = layers_[source.id].lock();
    if (layer != nullptr && layer->disk_bytes() == 0) return layer;
    const bool is_usable = layer != nullptr && !layer->damaged();
    const bool is_building = building_.contains(source.id);
    if (is_building && !is_usable) {
      built_.WaitFor(mu_, absl::Milliseconds(50));
      continue;
    }
    fits = !is_building && (!is_usable || load.moves_to_memory) &&
           TryReserve(bytes);
    if (!fits) load.refused_bytes = std::min(load.refused_bytes, bytes);
    if (!fits && is_usable) return layer;
    building_.insert(source.id);
    break;
  }
  return BuildAndAdd(source, fits ? bytes : 0, load.proceed, fill);
}

absl::StatusOr<std::shared_ptr<const Layer>> LayerCache::BuildAndAdd(
    const LayerSource& source, uint64_t reserved_bytes, const Continue& proceed,
    Fill fill) {
  auto built = Build(source, /*fits=*/reserved_bytes != 0, proceed, fill);
  const MutexLock lock(mu_);
  reserved_ -= reserved_bytes;
  building_.erase(source.id);
  built_.NotifyAll();
  PARAMO_RETURN_IF_ERROR(built.status());
  const uint64_t memory = (*built)->memory_bytes();
  const uint64_t disk = (*built)->disk_bytes();
  std::shared_ptr<const Layer> layer = Track(*std::move(built), memory, disk);
  layers_[source.id] = layer;
  return layer;
}

std::shared_ptr<LevelIndex> LayerCache::GetIndex(const std::string& id,
                                                 uint64_t bytes,
                                                 LoadContext& load) {
  const MutexLock lock(mu_);
  std::shared_ptr<LevelIndex> index = indexes_[id].lock();
  if (index != nullptr) return index;
  if (HasRoomFor(bytes)) {
    index = Track(std::make_unique<LevelIndex>(), bytes, /*disk=*/0);
    indexes_[id] = index;
  } else {
    load.refused_bytes = std::min(load.refused_bytes, bytes);
  }
  return index;
}

bool LayerCache::HasRoomFor(uint64_t bytes) const {
  return bytes < memory_bytes_max_ &&
         memory_bytes() + reserved_ <= memory_bytes_max_ - bytes;
}

void LayerCache::Sweep() {
  const MutexLock lock(mu_);
  scratch_.DeleteUnusedFiles();
  const uint64_t bytes = memory_bytes() + disk_bytes();
  if (std::exchange(swept_bytes_, bytes) == bytes) return;
  const auto unused = [](const auto& entry) { return entry.second.expired(); };
  std::erase_if(layers_, unused);
  std::erase_if(indexes_, unused);
  malloc_trim(0);
}

bool LayerCache::TryReserve(uint64_t bytes) {
  if (!HasRoomFor(bytes)) return false;
  reserved_ += bytes;
  return true;
}

absl::StatusOr<PageStore*> LayerCache::OpenScratch() {
  const MutexLock lock(mu_);
  return scratch_.Open();
}

absl::StatusOr<std::unique_ptr<Layer>> LayerCache::Build(
    const LayerSource& source, bool fits, const Continue& proceed, Fill fill) {
  if (const auto builder = fits ? TryBuildInMemory(source.size) : nullptr) {
    absl::Status filled = fill(*builder);
    if (filled.ok()) return builder->Finish();
    // The size of a shard is an estimate, which does not bind a disk layer.
    if (!absl::IsOutOfRange(filled)) return filled;
  }
  // At 10 bits per key, 1.3 % of the lookups of other keys read a page. A
  // smaller filter only costs more reads.
  const uint64_t filter_bytes =
      std::min(source.size.keys_max * 10 / 8, memory_bytes_max_ / 256);
  PARAMO_ASSIGN_OR_RETURN(PageStore* const pages, OpenScratch());
  PARAMO_ASSIGN_OR_RETURN(
      const auto builder,
      BuildOnDisk(*pages, {.value_bytes = source.size.value_bytes,
                           .filter_bytes = source.is_first ? 0 : filter_bytes,
                           .proceed = proceed}));
  PARAMO_RETURN_IF_ERROR(fill(*builder));
  return builder->Finish();
}

}  // namespace paramo::serving
