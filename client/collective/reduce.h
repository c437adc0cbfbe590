// The arithmetic of reductions.
#pragma once

#include <cstdint>

#include "paramo/collective.h"

namespace paramo::collective {

// total[i] = op(total[i], terms[i]), where kMean adds. A NaN always propagates.
void Accumulate(ReduceOp op, Elements total, const void* terms);

// values[i] /= divisor.
void Divide(Elements values, uint32_t divisor);

}  // namespace paramo::collective
