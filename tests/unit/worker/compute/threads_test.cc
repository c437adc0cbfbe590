#include "common/threads/threads.h"

#include <gtest/gtest.h>

#include <latch>
#include <vector>

#include "common/base/random.h"
#include "common/model/compute.h"

namespace paramo {
namespace {

TEST(Threads, RunsAsManyPiecesAtOnceAsItHasThreads) {
  std::latch started(4);
  Threads(4).ForEach(4, [&](size_t) { started.arrive_and_wait(); });
  EXPECT_TRUE(started.try_wait());
}

TEST(Threads, NestedLoopsVisitEachItemOnce) {
  const Threads threads(3);
  std::vector<int> visits(50 * 100);
  threads.ForEach(50, [&](size_t outer) {
    threads.ForRanges(100, 7, [&](size_t begin, size_t end) {
      for (size_t i = begin; i < end; ++i) ++visits[outer * 100 + i];
    });
  });
  EXPECT_EQ(visits, std::vector<int>(visits.size(), 1));
}

// Sums of small integers are exact in any order.
TEST(Threads, AProductInPiecesEqualsThePlainSums) {
  constexpr size_t kDepth = 260;
  const auto compute = MakeCpuCompute(Threads(3));
  BitGen random(1);
  for (int variant = 0; variant < 8; ++variant) {
    const bool flips_a = (variant & 1) != 0;
    const bool flips_b = (variant & 2) != 0;
    const size_t m = variant < 4 ? 300 : 130;
    const size_t n = variant < 4 ? 130 : 300;
    std::vector<float> a(m * kDepth), b(kDepth * n), c(m * n);
    for (float& x : a) x = random.Below(9);
    for (float& x : b) x = random.Below(9);
    compute->Gemm(flips_a ? Transpose::kYes : Transpose::kNo,
                  flips_b ? Transpose::kYes : Transpose::kNo, m, n, kDepth,
                  a.data(), b.data(), c.data());
    for (size_t at = 0; at < c.size(); at += 7) {
      const size_t i = at / n, j = at % n;
      float sum = 0;
      for (size_t k = 0; k < kDepth; ++k) {
        sum += a[flips_a ? k * m + i : i * kDepth + k] *
               b[flips_b ? j * kDepth + k : k * n + j];
      }
      ASSERT_EQ(c[at], sum) << "variant " << variant << ", element " << at;
    }
  }
}

}  // namespace
}  // namespace paramo
