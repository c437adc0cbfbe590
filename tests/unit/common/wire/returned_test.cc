#include "common/wire/returned.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstring>
#include <string>
#include <utility>
#include <vector>

#include "common/wire/bundle.h"

namespace paramo::wire {
namespace {

using Pulled = std::vector<std::pair<uint32_t, std::vector<Key>>>;

// Pushes keys {10}, {20, 21} and {30} to tables 1, 2 and 3 at the end of
// clock 7.
absl::StatusOr<RequestView> ParsePush(uint32_t first, uint32_t count,
                                      int returned_only = -1) {
  const uint64_t parts = 3;
  std::vector<BundleEntry> entries = {
      {.table = 1, .keys = 1, .value_bytes = 4},
      {.table = 2, .codec = 1, .keys = 2, .value_bytes = 4},
      {.table = 3, .keys = 1, .value_bytes = 4}};
  if (returned_only >= 0) {
    entries[(returned_only + 1) % parts].value_bytes = 8;
    entries[returned_only].value_bytes = 0;
    entries[returned_only].flags = kPartReturnedOnly;
  }
  const std::vector<Key> keys = {10, 20, 21, 30};
  RequestWriter writer(1, 0, 0);
  writer.AddPush({.clock = 7,
                  .codec = kBundleCodec,
                  .flags = kFlagEndOfClock | ReturnedFlags(first, count)},
                 DirectoryBytes(parts) / sizeof(Key) + keys.size(), 12);
  writer.Allocate();
  std::memcpy(writer.keys(0), &parts, sizeof(parts));
  std::memcpy(writer.keys(0) + DirectoryBytes(0), entries.data(),
              parts * sizeof(BundleEntry));
  std::memcpy(writer.keys(0) + DirectoryBytes(parts), keys.data(),
              keys.size() * sizeof(Key));
  std::memset(writer.values(0), 0, 12);
  writer.Seal(0);
  std::string bytes;
  for (const Buffer& buffer : writer.Take()) {
    bytes.append(reinterpret_cast<const char*>(buffer.data()), buffer.size());
  }
  return ParseRequest(Rope::FromString(bytes));
}

Pulled PulledBy(uint32_t first, uint32_t count, int returned_only = -1) {
  const RequestView request = ParsePush(first, count, returned_only).value();
  EXPECT_TRUE(CheckCrc(request.rope, request.push[0]).ok());
  Pulled pulled;
  for (const SectionView& pull : request.pull) {
    EXPECT_EQ(pull.header.clock, 8U);
    EXPECT_FALSE(pull.header.end_of_clock());
    EXPECT_TRUE(CheckCrc(request.rope, pull).ok());
    EXPECT_TRUE(ForEachPart(request.rope, pull, [&](const PartView& part) {
                  EXPECT_EQ(part.entry.codec, 0U);
                  std::vector<Key> keys(part.entry.keys);
                  request.rope.Copy(part.keys.offset, part.keys.size,
                                    keys.data());
                  pulled.emplace_back(part.entry.table, keys);
                }).ok());
  }
  return pulled;
}

TEST(ReturnedTest, TheMarkedPartsArePulledAtTheNextClock) {
  EXPECT_EQ(PulledBy(0, 0), Pulled());
  EXPECT_EQ(PulledBy(1, 1), Pulled({{2, {20, 21}}}));
  EXPECT_EQ(PulledBy(1, 2), Pulled({{2, {20, 21}}, {3, {30}}}));
}

TEST(ReturnedTest, APartThatIsOnlyReturnedIsNotPushed) {
  EXPECT_EQ(PulledBy(1, 2, 2), Pulled({{2, {20, 21}}, {3, {30}}}));
  const RequestView request = ParsePush(1, 2, 2).value();
  std::vector<uint32_t> pushed;
  EXPECT_TRUE(
      ForEachPart(request.rope, request.push[0], [&](const PartView& part) {
        pushed.push_back(part.entry.table);
      }).ok());
  EXPECT_THAT(pushed, testing::ElementsAre(1, 2));
}

TEST(ReturnedTest, APartThatIsOnlyReturnedMustComeLast) {
  EXPECT_TRUE(absl::IsInvalidArgument(ParsePush(1, 2, 0).status()));
  EXPECT_TRUE(absl::IsInvalidArgument(ParsePush(1, 2, 1).status()));
}

TEST(ReturnedTest, PartsThatThePushLacksAreRefused) {
  EXPECT_TRUE(absl::IsInvalidArgument(ParsePush(2, 2).status()));
  EXPECT_TRUE(absl::IsInvalidArgument(ParsePush(4095, 4095).status()));
}

}  // namespace
}  // namespace paramo::wire
