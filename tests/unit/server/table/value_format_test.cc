// Stochastic rounding to f16 and bf16.
#include "server/table/value_format.h"

#include <bit>
#include <cmath>
#include <limits>

#include <gtest/gtest.h>

#include "common/base/random.h"
#include "tests/unit/server/table/table_test_util.h"

namespace paramo {
namespace {

class RoundingTest : public testing::TestWithParam<Storage> {
 protected:
  static bool IsF16() { return GetParam() == Storage::kF16; }
  static uint32_t LargestBits() { return IsF16() ? 0x7bff : 0x7f7f; }

  // The number with these 15 bits, from the definition of the format.
  static float Magnitude(uint32_t bits) {
    if (!IsF16()) return std::bit_cast<float>(bits << 16);
    const int exponent = static_cast<int>(bits >> 10);
    const auto fraction = static_cast<float>(bits & 1023);
    return exponent == 0 ? std::ldexp(fraction, -24)
                         : std::ldexp(1024 + fraction, exponent - 25);
  }

  static float Between(uint32_t bits, double part) {
    const double low = Magnitude(bits);
    return static_cast<float>(low + part * (Magnitude(bits + 1) - low));
  }

  static std::vector<float> Rounded(std::vector<float> values, uint64_t seed) {
    RoundStochastically(GetParam(), Mix64(seed), values.data(),
                        static_cast<uint32_t>(values.size()));
    return values;
  }
};
INSTANTIATE_TEST_SUITE_P(Formats, RoundingTest,
                         testing::Values(Storage::kF16, Storage::kBf16));

TEST_P(RoundingTest, KeepsAndStoresEveryRepresentableValue) {
  std::vector<float> values;
  std::vector<uint16_t> expected;
  for (uint32_t bits = 0; bits <= LargestBits(); ++bits) {
    values.insert(values.end(), {Magnitude(bits), -Magnitude(bits)});
    expected.push_back(static_cast<uint16_t>(bits));
    expected.push_back(static_cast<uint16_t>(bits | 0x8000));
  }
  for (uint64_t seed = 0; seed < 8; ++seed) {
    const std::vector<float> rounded = Rounded(values, seed);
    ASSERT_TRUE(rounded == values) << "seed " << seed;
    std::vector<uint16_t> stored(values.size());
    CodecOf(GetParam())
        .encode(rounded.data(), static_cast<uint32_t>(rounded.size()),
                /*seed=*/0, reinterpret_cast<uint8_t*>(stored.data()));
    ASSERT_TRUE(stored == expected) << "seed " << seed;
  }
}

// The last interval ends at the largest finite number, so nothing overflows.
TEST_P(RoundingTest, GivesOneOfTheTwoNeighbours) {
  for (const float sign : {1.0F, -1.0F}) {
    for (const double part : {1e-3, 0.3, 0.999}) {
      std::vector<float> values;
      values.reserve(LargestBits());
      for (uint32_t bits = 0; bits < LargestBits(); ++bits) {
        values.push_back(sign * Between(bits, part));
      }
      const std::vector<float> rounded = Rounded(values, /*seed=*/1);
      for (uint32_t bits = 0; bits < LargestBits(); ++bits) {
        ASSERT_TRUE(rounded[bits] == sign * Magnitude(bits) ||
                    rounded[bits] == sign * Magnitude(bits + 1))
            << values[bits] << " became " << rounded[bits];
      }
    }
  }
}

// The share that is rounded away from zero is binomial. The bound is five of
// its standard deviations.
TEST_P(RoundingTest, IsUnbiasedForEveryElement) {
  constexpr int kSeeds = 20'000;
  // Zero, subnormal numbers, the edge to normal ones, and both ends.
  for (const uint32_t bits :
       {0U, 1U, 0x7fU, 0x3ffU, 0x400U, 0x3c00U, LargestBits() - 1}) {
    for (const double part : {1.0 / 64, 0.5, 0.875}) {
      const float value = Between(bits, part);
      const std::vector<float> values = {value, -value, value};
      std::vector<double> away(values.size());
      for (int seed = 0; seed < kSeeds; ++seed) {
        const std::vector<float> rounded = Rounded(values, seed);
        for (size_t i = 0; i < values.size(); ++i) {
          away[i] += std::fabs(rounded[i]) > value ? 1 : 0;
        }
      }
      for (const double count : away) {
        EXPECT_NEAR(count / kSeeds, part,
                    5 * std::sqrt(part * (1 - part) / kSeeds))
            << value;
      }
    }
  }
}

TEST_P(RoundingTest, TheRangeEndsAtTheLargestFiniteNumber) {
  constexpr float kInfinity = std::numeric_limits<float>::infinity();
  const auto fits = [](float value) {
    const float values[] = {0, value, 0};
    return FitsStorage(GetParam(), values, 3);
  };
  const float largest = Magnitude(LargestBits());
  for (const float sign : {1.0F, -1.0F}) {
    EXPECT_TRUE(fits(sign * largest));
    EXPECT_FALSE(fits(sign * std::nextafter(largest, kInfinity)));
    EXPECT_FALSE(fits(sign * kInfinity));
  }
  EXPECT_FALSE(fits(NAN));
}

TEST_P(RoundingTest, AnUpdateBeyondTheRangeLeavesTheRowAlone) {
  TableConfig config = MakeConfig(1, "sgd", {{"lr", 1}});
  config.storage = GetParam();
  TableShard table(config, 0);
  const float largest = Magnitude(LargestBits());
  Apply(table, {{1}, {{-largest}}}, 1);
  const auto before = Records(table);
  EXPECT_EQ(Pull(table, {1})[0], largest);
  EXPECT_EQ(Apply(table, {{1}, {{-largest / 1024}}}, 2).rows_skipped, 1u);
  EXPECT_EQ(Records(table), before);
}

// Replicas of different builds must store the same bits. A Python script
// computed these from the formulas of docs/formats/row.md, for table seed 5.
TEST(Rounding, StoresTheDocumentedBits) {
  const std::vector<float> values = {0.1F,      -0.1F, 1 / 3.0F, 1234.567F,
                                     -60000.5F, 3e-6F, -5e-8F,   6.1e-5F,
                                     0.7F,      -2.7F, 0.001F};
  struct Golden {
    Storage storage;
    Key key;
    Lsn lsn;
    std::vector<uint16_t> bits;
  };
  const Golden goldens[] = {
      {Storage::kF16,
       0,
       1,
       {0x2e66, 0xae67, 0x3556, 0x64d3, 0xfb53, 0x0032, 0x8000, 0x0400, 0x399a,
        0xc167, 0x1419}},
      {Storage::kF16,
       42,
       1000,
       {0x2e66, 0xae66, 0x3555, 0x64d3, 0xfb53, 0x0032, 0x8001, 0x03ff, 0x3999,
        0xc167, 0x1418}},
      {Storage::kF16,
       ~Key{0},
       Lsn{1} << 40,
       {0x2e67, 0xae66, 0x3555, 0x64d3, 0xfb53, 0x0032, 0x8001, 0x03ff, 0x399a,
        0xc167, 0x1419}},
      {Storage::kBf16,
       0,
       1,
       {0x3dcd, 0xbdcd, 0x3eaa, 0x449b, 0xc76a, 0x364a, 0xb357, 0x3880, 0x3f33,
        0xc02d, 0x3a83}},
      {Storage::kBf16,
       42,
       1000,
       {0x3dcd, 0xbdcc, 0x3eab, 0x449a, 0xc76b, 0x3649, 0xb357, 0x3880, 0x3f33,
        0xc02c, 0x3a83}},
      {Storage::kBf16,
       ~Key{0},
       Lsn{1} << 40,
       {0x3dcd, 0xbdcd, 0x3eab, 0x449a, 0xc76b, 0x364a, 0xb357, 0x3880, 0x3f34,
        0xc02d, 0x3a83}},
  };
  for (const Golden& golden : goldens) {
    TableConfig config = MakeConfig(11, "sgd", {{"lr", 1}});
    config.storage = golden.storage;
    TableShard table(config, 0);
    TestPush push = {{golden.key}, {values}};
    for (float& gradient : push.rows[0]) gradient = -gradient;
    Apply(table, push, golden.lsn);
    const std::string record = Records(table).at(golden.key);
    ASSERT_EQ(record.size(), 32u + 2 * 12);
    std::vector<uint16_t> stored(12);
    std::memcpy(stored.data(), &record[32], 2 * 12);
    EXPECT_EQ(stored.back(), 0);  // padding
    stored.pop_back();
    EXPECT_EQ(stored, golden.bits) << "key " << golden.key;
  }
}

}  // namespace
}  // namespace paramo
