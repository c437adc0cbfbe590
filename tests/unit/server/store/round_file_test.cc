#include "server/store/round_file.h"

#include <gtest/gtest.h>

#include <cstring>

#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

constexpr size_t kChunk = RoundFile::kChunkBytes;

class RoundFileTest : public ::testing::Test {
 protected:
  TempDir dir_;
  std::unique_ptr<RoundFile> file_ = *RoundFile::Open(dir_.path(), 2 * kChunk);
};

TEST_F(RoundFileTest, GivesMemoryUntilItsChunksAreHeld) {
  const auto large = file_->Allocate(kChunk);
  const auto one = file_->Allocate(13);
  const auto two = file_->Allocate(kChunk - 16);
  ASSERT_TRUE(large && one && two);
  std::memset(large.get(), 1, kChunk);
  std::memset(one.get(), 2, 13);
  std::memset(two.get(), 3, kChunk - 16);
  EXPECT_EQ(large[kChunk - 1], 1);
  EXPECT_EQ(one[12], 2);
  EXPECT_EQ(two.get() - one.get(), 16);
  EXPECT_FALSE(file_->HasRoom(1));
  EXPECT_EQ(file_->Allocate(1), nullptr);
}

TEST_F(RoundFileTest, AChunkIsFilledAgainOnceNothingInItIsHeld) {
  for (int round = 0; round < 10; ++round) {
    auto first = file_->Allocate(kChunk / 2);
    auto second = file_->Allocate(kChunk / 2);
    const auto other = file_->Allocate(kChunk);
    ASSERT_TRUE(first && second && other);
    first.reset();
    EXPECT_FALSE(file_->HasRoom(kChunk / 2)) << "half of the chunk is held";
    second.reset();
    EXPECT_TRUE(file_->HasRoom(kChunk));
  }
}

TEST_F(RoundFileTest, WritesMorePiecesThanOneSystemCallTakes) {
  const auto before = file_->Allocate(13);
  std::vector<uint32_t> numbers(2500);
  std::vector<iovec> pieces;
  for (uint32_t& number : numbers) {
    number = static_cast<uint32_t>(pieces.size());
    pieces.push_back({&number, sizeof(number)});
  }
  const size_t bytes = numbers.size() * sizeof(uint32_t);
  const auto memory = file_->Allocate(bytes);
  ASSERT_TRUE(file_->Write(memory.get(), pieces));
  EXPECT_EQ(std::memcmp(memory.get(), numbers.data(), bytes), 0);
}

TEST_F(RoundFileTest, ItsFileHasNoName) {
  ASSERT_TRUE(file_->Allocate(1));
  EXPECT_TRUE(std::filesystem::is_empty(dir_.path()));
}

}  // namespace
}  // namespace paramo
