// The number format of the values in a table's rows. See docs/formats/row.md.
#pragma once

#include <cstddef>
#include <cstdint>

#include "common/codec/codec.h"

namespace paramo {

// The numbers of paramo.v1.Storage.
enum class Storage : uint32_t { kF32 = 0, kF16 = 1, kBf16 = 2 };

// The codec whose bytes are those of a stored value.
const Codec& CodecOf(Storage storage);

// Whether all of `values` [dim], at any alignment, are within the format's
// finite range.
bool FitsStorage(Storage storage, const float* values, uint32_t dim);

// Replaces each of `values` [dim] with one of its two neighbours in a 16-bit
// format, so that the expectation over seeds is the value itself (Gupta et al.
// 2015). The values must fit. The same seed gives the same bits on any machine.
void RoundStochastically(Storage storage, uint64_t seed, float* values,
                         uint32_t dim);

}  // namespace paramo
