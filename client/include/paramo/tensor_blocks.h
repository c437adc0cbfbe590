// Block widths that spread a dense tensor evenly over the servers.
#pragma once

#include <cstdint>

#include "paramo/spec.h"

namespace paramo {
inline namespace sdk {

// A TableSpec::dim for Cluster::CreateTensor and CreateTensors. A new tensor
// gets DeriveTensorDim. An existing tensor keeps its width, whatever that is.
// A random initializer draws each block separately, so its values depend on
// the width.
inline constexpr uint32_t kTensorDimAuto = UINT32_MAX;

// Returns the largest power of two from 128 to kTensorDimDefault that gives
// each shard 16 blocks, or else 128; never more than the tensor's size.
//
// A row-wise rule and clipping by norm act on whole blocks. With them, the
// width is the default one, so that training does not depend on the shards.
uint32_t DeriveTensorDim(const TableSpec& spec, uint32_t shard_count);

}  // namespace sdk
}  // namespace paramo
