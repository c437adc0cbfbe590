// The arithmetic of reductions.
#pragma once

#include <cstdint>
#include <span>

#include "common/codec/codec.h"
#include "paramo/collective.h"

namespace paramo::collective {

// The codec of kF16 or kBf16; null for other types.
const Codec* HalfCodec(ElementType type);

// Rounds to the type of `halves`, which has as many elements. Unlike the
// codecs, this overflows to infinity, which loss scaling has to see.
void Narrow(std::span<const float> floats, Elements halves);

// total[i] = op(total[i], terms[i]), where kMean adds. A NaN always propagates.
void Accumulate(ReduceOp op, Elements total, const void* terms);

// values[i] /= divisor.
void Divide(Elements values, uint32_t divisor);

}  // namespace paramo::collective
