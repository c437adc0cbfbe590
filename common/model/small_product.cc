#include "common/model/small_product.h"

#include "common/model/vector_loops.h"

namespace paramo {
namespace {

// Six rows of two vectors leave four of AVX2's registers for the factors.
constexpr size_t kTileRows = 6;
constexpr size_t kTileVectors = 2;

template <size_t Rows>
void MultiplyRows(size_t row, ProductShape shape, StridedMatrix a, MatrixRows b,
                  MatrixRows start, float* c) {
  const float* factors = a.data + row * a.row_step;
  ForVectorGroups<kTileVectors>(0, shape.n, [&]<class Group>(size_t j) {
    Group sums[Rows];
    for (size_t r = 0; r < Rows; ++r) {
      sums[r] = start.data == nullptr
                    ? Group::Zero()
                    : Group::Load(start.data + (row + r) * start.row_step + j);
    }
    for (size_t i = 0; i < shape.k; ++i) {
      const Group shared = Group::Load(b.data + i * b.row_step + j);
      for (size_t r = 0; r < Rows; ++r) {
        sums[r].AddProduct(factors[r * a.row_step + i * a.column_step], shared);
      }
    }
    for (size_t r = 0; r < Rows; ++r) {
      sums[r].Store(c + (row + r) * shape.n + j);
    }
  });
}

}  // namespace

void MultiplySmall(ProductShape shape, StridedMatrix a, MatrixRows b,
                   MatrixRows start, float* c) {
  size_t row = 0;
  for (; row + kTileRows <= shape.m; row += kTileRows) {
    MultiplyRows<kTileRows>(row, shape, a, b, start, c);
  }
  if (row + 4 <= shape.m) {
    MultiplyRows<4>(row, shape, a, b, start, c);
    row += 4;
  }
  for (; row < shape.m; ++row) MultiplyRows<1>(row, shape, a, b, start, c);
}

}  // namespace paramo
