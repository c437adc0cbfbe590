// What the floating-point formats share: without the sign their bits order as
// the values do, infinity and NaN last.
#pragma once

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <limits>

namespace paramo {

// Whether all `dim` values of `row`, at any alignment, are below `kInfinity` in
// magnitude. `Bits`: the signed integer of their width. Compilers vectorise it.
template <typename Bits, Bits kInfinity>
bool MagnitudesBelow(const uint8_t* row, uint32_t dim) {
  Bits largest = 0;
  for (size_t i = 0; i < dim; ++i) {
    Bits bits;
    std::memcpy(&bits, row + i * sizeof(Bits), sizeof(Bits));
    largest = std::max<Bits>(largest, bits & std::numeric_limits<Bits>::max());
  }
  return largest < kInfinity;
}

}  // namespace paramo
