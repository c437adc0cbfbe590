// Top-k and sign sections on a shard whose table has dim 3.
#include <numeric>
#include <span>

#include "common/codec/compressed.h"
#include "gmock/gmock.h"
#include "server/shard/decode.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using wire::Reason;
using Words = std::vector<uint16_t>;

constexpr uint16_t kOne = 0x3f80;  // in bf16, or the upper half of an f32
constexpr uint16_t kNan = 0x7fc0;

class CompressedPushTest : public ::testing::Test {
 protected:
  void SetUp() override { h_.Apply(); }

  Reason Push(uint32_t codec, const Words& words, uint32_t flags = 0) {
    wire::SectionHeader header = h_.Header();
    header.codec = codec;
    header.flags = flags;
    const auto* bytes = reinterpret_cast<const uint8_t*>(words.data());
    return h_
        .PushEncoded(header, keys_, {bytes, bytes + 2 * words.size()},
                     /*piece=*/3)
        ->reason();
  }

  // Two rows of 9 bytes: the given header, then a valid one.
  Reason PushSign(uint16_t scale, uint16_t count) {
    return Push(kCodecSign, {0, scale, count, 0, 0, 0, 0x0300, 0, 0});
  }

  ShardHarness h_;
  std::vector<Key> keys_ = KeysOf(2, 2);
};

TEST(CompressedFormatTest, MatchesTheDocumentedExample) {
  const float row[] = {1, -2, 0.5, 0};
  std::vector<uint8_t> bytes(TopKRowBytes(2));
  EncodeTopK(row, 2, bytes.data());
  EXPECT_THAT(bytes, ElementsAre(1, 0, 0, 0, 1, 0, 0x80, 0x3f, 0, 0xc0));
  bytes.resize(SignCodec().row_bytes(4));
  EncodeSign(row, 4, bytes.data());
  EXPECT_THAT(bytes, ElementsAre(0, 0, 0x60, 0x3f, 4, 0, 0, 0, 2));
}

TEST_F(CompressedPushTest, RefusesInvalidTopKRows) {
  EXPECT_EQ(Push(kCodecTopK, {0, 0, kOne, 0xffff, 0, kOne}), Reason::kCodec);
  keys_.resize(1);
  EXPECT_EQ(Push(kCodecTopK, {}), Reason::kDimensions);
  EXPECT_EQ(Push(kCodecTopK, {0xffff, 0, kOne}), Reason::kDimensions);
  EXPECT_EQ(Push(kCodecTopK, {0, 3, kOne}), Reason::kCodec);
  EXPECT_EQ(Push(kCodecTopK, {1, 1, 1, kOne, kOne}), Reason::kCodec);
  EXPECT_EQ(Push(kCodecTopK, {1, 2, 1, kOne, kOne}), Reason::kCodec);
  EXPECT_EQ(Push(kCodecTopK, {0, 2, kNan}), Reason::kNonFinite);
  EXPECT_EQ(h_.shard().Report().rows, 0U);
  EXPECT_EQ(Push(kCodecTopK, {0, 2, kOne}), Reason::kNone);
}

TEST_F(CompressedPushTest, RefusesInvalidSignRows) {
  EXPECT_EQ(PushSign(kOne, 0), Reason::kCodec);
  EXPECT_EQ(PushSign(kOne, 4), Reason::kCodec);
  EXPECT_EQ(PushSign(/*-1*/ 0xbf80, 3), Reason::kCodec);
  EXPECT_EQ(PushSign(/*infinity*/ 0x7f80, 3), Reason::kCodec);
  EXPECT_EQ(PushSign(kNan, 3), Reason::kNonFinite);
  EXPECT_EQ(PushSign(kOne, 3), Reason::kNone);
}

TEST_F(CompressedPushTest, RefusesInitialValuesDuplicateKeysAndPulls) {
  const Words rows = {0, 0, kOne, 0, 0, kOne};
  EXPECT_EQ(Push(kCodecTopK, rows, wire::kFlagInitial), Reason::kUnsupported);
  keys_[1] = keys_[0];
  EXPECT_EQ(Push(kCodecTopK, rows), Reason::kKeys);
  EXPECT_FALSE(CodecOf(kCodecTopK, /*is_pull=*/true).ok());
}

TEST(CompressedFormatTest, BoundsTheExpansion) {
  const uint8_t one_value[TopKRowBytes(1)] = {};
  EXPECT_TRUE(TopKCodec().valid(one_value, kTopKSparsityMax));
  EXPECT_FALSE(TopKCodec().valid(one_value, kTopKSparsityMax + 1));
  std::vector<Key> keys(4096);  // x 4,096 floats = 64 MiB
  std::iota(keys.begin(), keys.end(), 0);
  TablePart part;
  part.entry.codec = kCodecTopK;
  part.keys = std::span(keys);
  EXPECT_THAT(DecodeRows(Rope(), part, 4096).status.ToString(),
              ::testing::HasSubstr("decode to more than"));
}

}  // namespace
}  // namespace paramo
