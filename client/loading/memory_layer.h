// A layer in memory: arrays of keys and values, and a hash index. It takes 16
// bytes per key besides the value.
#pragma once

#include <cstdint>
#include <memory>

#include "client/loading/layer.h"

namespace paramo::serving {

uint64_t MemoryLayerBytes(const LayerSize& size);

// Returns null if the memory cannot be allocated. The builder fails with
// OUT_OF_RANGE when it gets more than `size.keys_max` keys.
std::unique_ptr<LayerBuilder> TryBuildInMemory(const LayerSize& size);

}  // namespace paramo::serving
