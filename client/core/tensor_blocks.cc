#include "paramo/tensor_blocks.h"

#include <algorithm>
#include <bit>

#include "client/core/control/convert.h"
#include "paramo/rows.h"
#include "paramo/tensor.h"

namespace paramo {
namespace {

// Blocks are placed by a hash. A server with four shards gets 64 or more of
// them, so its share deviates by 1 / sqrt(64) = 12% or less.
constexpr uint64_t kBlocksPerShardMin = 16;
// 512 bytes, to which the key adds 2% on the wire and the header 6% in memory.
constexpr uint64_t kDerivedDimMin = 128;

bool ActsOnWholeBlocks(TableSpec spec) {
  spec.dim = kTensorDimDefault;
  return spec.clipping.norm > 0 || SlotFloats(spec) % spec.dim != 0;
}

}  // namespace

inline namespace sdk {

uint32_t DeriveTensorDim(const TableSpec& spec, uint32_t shard_count) {
  const uint64_t elements = client::Elements(spec.shape);
  uint64_t dim = kTensorDimDefault;
  if (!ActsOnWholeBlocks(spec)) {
    const uint64_t blocks = kBlocksPerShardMin * std::max(shard_count, 1u);
    dim = std::clamp(std::bit_floor(elements / blocks), kDerivedDimMin, dim);
  }
  return static_cast<uint32_t>(std::min(dim, elements));
}

}  // namespace sdk
}  // namespace paramo
