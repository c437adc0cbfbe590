#include "common/wire/seal.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <memory>
#include <string>
#include <utility>

#include "common/base/random.h"
#include "common/hash/crc32c.h"
#include "common/wire/checksum.h"
#include "paramo/v1/data.pb.h"

namespace paramo::wire {
namespace {

Buffer BufferOf(const std::string& bytes) {
  Buffer buffer(bytes.size());
  std::memcpy(buffer.data(), bytes.data(), bytes.size());
  return buffer;
}

std::string Sealed(const std::string& first, const std::string& second) {
  Message message;
  message.push_back(BufferOf(first));
  message.push_back(BufferOf(second));
  Seal(message);
  std::string bytes;
  for (const Buffer& block : message) {
    bytes.append(reinterpret_cast<const char*>(block.data()), block.size());
  }
  return bytes;
}

// In pieces of so many bytes.
Rope Cut(const std::string& bytes, size_t piece) {
  auto owner = std::make_shared<const std::string>(bytes);
  Rope::Pieces pieces;
  for (size_t at = 0; at < bytes.size(); at += piece) {
    pieces.push_back({reinterpret_cast<const uint8_t*>(owner->data()) + at,
                      std::min(piece, bytes.size() - at)});
  }
  return Rope(std::move(pieces), owner, bytes.size());
}

TEST(SealTest, AnIntactOneIsTakenOffHoweverTheMessageIsCut) {
  const std::string bytes = Sealed("some bytes", " and more");
  for (size_t piece = 1; piece <= bytes.size(); ++piece) {
    Rope message = Cut(bytes, piece);
    EXPECT_EQ(TakeSeal(message), SealState::kIntact) << piece;
    EXPECT_EQ(message.Flatten(), "some bytes and more") << piece;
  }
}

TEST(SealTest, EveryFlippedBitIsFound) {
  const std::string bytes = Sealed("some bytes", "");
  const size_t tag = bytes.size() - kSealBytes;
  for (size_t at = 0; at < bytes.size(); ++at) {
    for (int bit = 0; bit < 8; ++bit) {
      std::string damaged = bytes;
      damaged[at] ^= static_cast<char>(1 << bit);
      Rope message = Rope::FromString(damaged);
      // What is in front of a damaged tag is whole.
      EXPECT_EQ(TakeSeal(message),
                at == tag ? SealState::kNone : SealState::kBroken)
          << at << ", " << bit;
    }
  }
}

TEST(SealTest, OtherMessagesAreLeftAsTheyAre) {
  for (const char* bytes : {"", "1234", "something else"}) {
    Rope message = Rope::FromString(bytes);
    EXPECT_EQ(TakeSeal(message), SealState::kNone);
    EXPECT_EQ(message.Flatten(), bytes);
  }
}

// The bytes of an unsealed message are anything.
TEST(SealTest, AFieldThatEndsLikeASealIsNone) {
  const uint32_t like_a_seal = 15 << 3 | 5;
  v1::Request request;
  auto* section = request.add_push();
  section->set_values(std::string(100, static_cast<char>(like_a_seal)));
  v1::Reply reply;
  reply.set_message(std::string("ab") + static_cast<char>(like_a_seal) +
                    "cdef");
  const std::string sections = request.SerializeAsString();
  for (const std::string& bytes : {sections, reply.SerializeAsString()}) {
    Rope message = Rope::FromString(bytes);
    EXPECT_EQ(TakeSeal(message), SealState::kNone);
    EXPECT_EQ(message.Flatten(), bytes);
  }
  // Sealed, and damaged: not even its last values pass for unsealed.
  const std::string sealed = Sealed(sections, "");
  for (size_t at = sections.size() - 20; at < sections.size(); ++at) {
    std::string damaged = sealed;
    damaged[at] ^= 1;
    Rope message = Rope::FromString(damaged);
    EXPECT_EQ(TakeSeal(message), SealState::kBroken) << at;
  }
}

TEST(SealTest, GeneratedCodeSeesAField) {
  v1::Reply reply;
  reply.set_id(7);
  const std::string bytes = reply.SerializeAsString();
  v1::Reply sealed;
  ASSERT_TRUE(sealed.ParseFromString(Sealed(bytes, "")));
  EXPECT_EQ(sealed.id(), 7u);
  EXPECT_EQ(sealed.crc32c(), Crc32c(bytes.data(), bytes.size()));
}

std::string RandomBytes(size_t size) {
  BitGen gen(1);
  std::string bytes(size, '\0');
  for (char& byte : bytes) byte = static_cast<char>(gen.Next());
  return bytes;
}

TEST(SealTest, ALongMessageIsSummedUpHoweverItIsCut) {
  const std::string bytes = RandomBytes(5 * Rope::kSumEvery);
  const std::string sealed = Sealed(bytes, "");
  for (size_t piece : {1u, 100u, 512u, 513u, 4096u}) {
    Rope message = Cut(sealed, piece);
    ASSERT_EQ(TakeSeal(message), SealState::kIntact) << piece;
    ASSERT_FALSE(message.sums().empty());
    for (size_t offset : {0u, 1u, 511u, 512u, 700u, 1024u}) {
      for (size_t size : {0u, 1u, 511u, 512u, 513u, 1100u, 1536u}) {
        EXPECT_EQ(CrcOfRange(message, {offset, size}, 7),
                  Crc32c(bytes.data() + offset, size, 7))
            << piece << ", " << offset << ", " << size;
      }
    }
  }
}

TEST(SealTest, ACopyComesWithTheSumsThatItsSealNeeds) {
  for (const size_t size : {0, 507, 1019, 1024, 49'147, 49'152, 150'001}) {
    const std::string bytes = RandomBytes(size);
    std::string sealed = Sealed(bytes, "");
    const Piece piece = {reinterpret_cast<const uint8_t*>(sealed.data()),
                         sealed.size()};
    Rope copy = CopyAndSum(piece);
    sealed[size / 2] ^= 1;
    Rope damaged = CopyAndSum(piece);
    EXPECT_NE(TakeSeal(damaged), SealState::kIntact) << size;
    ASSERT_EQ(TakeSeal(copy), SealState::kIntact) << size;
    EXPECT_EQ(copy.Flatten(), bytes);
    EXPECT_EQ(CrcOfRange(copy, {size / 3, size / 2}, 7),
              Crc32c(bytes.data() + size / 3, size / 2, 7));
  }
}

TEST(SealTest, AnyFlippedByteOfALongMessageIsFound) {
  const std::string sealed = Sealed(RandomBytes(3000), "");
  for (size_t at = 0; at < sealed.size() - kSealBytes; ++at) {
    std::string damaged = sealed;
    damaged[at] ^= 1;
    Rope message = Rope::FromString(damaged);
    ASSERT_EQ(TakeSeal(message), SealState::kBroken) << at;
  }
}

TEST(SealTest, ABlockThatWasWrittenToAfterItWasSummedIsReadAgain) {
  Buffer block = BufferOf("some bytes");
  block.set_crc32c(Crc32c(block.data(), block.size()));
  block.data()[0] = 'S';
  Message message;
  message.push_back(std::move(block));
  Seal(message);
  uint32_t seal;
  std::memcpy(&seal, message[1].data() + 1, sizeof(seal));
  EXPECT_EQ(seal, Crc32c("Some bytes", 10));
}

}  // namespace
}  // namespace paramo::wire
