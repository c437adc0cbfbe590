// A product of matrices that fit in the processor's cache. BLAS would copy both
// factors first, which takes as long as multiplying matrices of this size.
#pragma once

#include <cstddef>

namespace paramo {

// Element (i, j) is data[i * row_step + j * column_step].
struct StridedMatrix {
  const float* data;
  size_t row_step;
  size_t column_step = 1;
};

// Element (i, j) is data[i * row_step + j].
struct MatrixRows {
  const float* data = nullptr;
  size_t row_step = 0;
};

struct ProductShape {
  size_t m, n, k;
};

// c = start + a * b. Every element adds its terms in ascending order, with
// fused multiply-adds, so its rounding does not depend on its place.
// Shapes: a [m, k]; b [k, n]; start [m, n], or null for zeros; c [m, n] without
//         gaps, and may be `start`.
void MultiplySmall(ProductShape shape, StridedMatrix a, MatrixRows b,
                   MatrixRows start, float* c);

}  // namespace paramo
