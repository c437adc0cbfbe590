#include <cstring>
#include <vector>

#include <gtest/gtest.h>

#include "server/table/memory/row_arena.h"
#include "server/table/row.h"

namespace paramo {
namespace {

TEST(RowLayout, FollowsTheDocumentedPicture) {
  const RowLayout layout(/*dim=*/3, /*slot_floats=*/6);
  EXPECT_EQ(RowLayout::value_offset(), 32u);
  EXPECT_EQ(layout.slots_offset(), 44u);
  EXPECT_EQ(layout.record_bytes(), 68u);
  EXPECT_EQ(layout.stride(), 80u);
}

TEST(RowLayout, HeaderIsLittleEndianAtItsOffsets) {
  // The frozen format: docs/formats/row.md.
  const RowHeader header{.key = 0x0102030405060708,
                         .lsn = 0x1112131415161718,
                         .last_use = 0x21222324,
                         .count = 0x31323334,
                         .tag = 0x41424344,
                         .step = 0x51525354};
  const uint8_t expected[32] = {0x08, 0x07, 0x06, 0x05, 0x04, 0x03, 0x02, 0x01,
                                0x18, 0x17, 0x16, 0x15, 0x14, 0x13, 0x12, 0x11,
                                0x24, 0x23, 0x22, 0x21, 0x34, 0x33, 0x32, 0x31,
                                0x44, 0x43, 0x42, 0x41, 0x54, 0x53, 0x52, 0x51};
  EXPECT_EQ(std::memcmp(&header, expected, sizeof(expected)), 0);
}

TEST(RowArena, RowsKeepTheirBytesWhileItGrowsAndShrinks) {
  for (const size_t stride : {48, 288, 8224, 65536, 786464}) {
    RowArena arena(stride);
    const uint32_t n = stride > 1000 ? 100 : 20000;
    for (uint32_t i = 0; i < n; ++i) {
      std::memset(arena.Append(), static_cast<int>(i % 251), stride);
    }
    EXPECT_LE(arena.bytes(), n * stride * 9 / 8);
    for (uint32_t i = n; i-- > 0;) {
      const std::byte* row = arena.Row(i);
      ASSERT_EQ(reinterpret_cast<uintptr_t>(row) % 16, 0u);
      ASSERT_EQ(row[0], static_cast<std::byte>(i % 251));
      ASSERT_EQ(row[stride - 1], static_cast<std::byte>(i % 251));
      arena.Free(i);
      arena.PopFree();
      ASSERT_GE(arena.bytes(), i * stride);
      ASSERT_LE(arena.bytes(), 4 * stride * i);
    }
  }
}

TEST(RowArena, SmallTableStaysSmall) {
  RowArena arena(288);
  for (size_t rows = 1; rows <= 30; ++rows) {
    arena.Append();
    EXPECT_LE(arena.bytes(), rows * 288 * 3 / 2);
  }
}

TEST(RowArena, FreedRowsAreTakenAgainTheLastFirst) {
  RowArena arena(48);
  for (uint32_t row = 0; row < 5; ++row) {
    EXPECT_EQ(arena.Take(), row);
    HeaderOf(arena.Row(row)) = {};
  }
  arena.Free(1);
  arena.Free(3);
  EXPECT_EQ(arena.rows(), 5u);
  EXPECT_EQ(arena.freed(), 2u);
  EXPECT_EQ(arena.Take(), 3u);
  EXPECT_EQ(arena.Take(), 1u);
  EXPECT_EQ(arena.Take(), 5u);
  EXPECT_EQ(arena.freed(), 0u);
}

}  // namespace
}  // namespace paramo
