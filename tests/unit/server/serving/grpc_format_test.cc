#include "server/rpc/grpc_format.h"

#include <gtest/gtest.h>
#include <zlib.h>

#include <optional>
#include <string>
#include <vector>

namespace paramo::rpc {
namespace {

std::string Framed(const std::string& message) {
  const MessagePrefix prefix = MakePrefix(message.size());
  return std::string(prefix.begin(), prefix.end()) + message;
}

std::string Gzip(std::string text) {
  z_stream stream = {};
  deflateInit2(&stream, 1, Z_DEFLATED, MAX_WBITS + 16, 8, Z_DEFAULT_STRATEGY);
  std::string packed(deflateBound(&stream, text.size()), '\0');
  stream.next_in = reinterpret_cast<Bytef*>(text.data());
  stream.avail_in = text.size();
  stream.next_out = reinterpret_cast<Bytef*>(packed.data());
  stream.avail_out = packed.size();
  EXPECT_EQ(deflate(&stream, Z_FINISH), Z_STREAM_END);
  packed.resize(stream.total_out);
  deflateEnd(&stream);
  return packed;
}

// The limit is 10,000 bytes.
absl::StatusOr<std::optional<std::string>> ReadFlagged(
    const std::string& message, Encoding encoding = Encoding::kGzip,
    char flag = 1) {
  std::string framed = Framed(message);
  framed[0] = flag;
  absl::string_view bytes = framed;
  Budget budget(0);
  return MessageReader().Read(bytes, encoding, 10'000, budget);
}

TEST(GrpcFormatTest, ParsesEveryUnitOfATimeout) {
  for (const char* text : {"2H", "120M", "7200S", "7200000m"}) {
    EXPECT_EQ(ParseTimeout(text), absl::Hours(2)) << text;
  }
  EXPECT_EQ(ParseTimeout("5000u"), absl::Milliseconds(5));
  EXPECT_EQ(ParseTimeout("5000000n"), absl::Milliseconds(5));
  for (const char* text : {"", "S", "12", "-1S", "1x", "99999999999S"}) {
    EXPECT_EQ(ParseTimeout(text), absl::InfiniteDuration()) << text;
  }
}

TEST(GrpcFormatTest, EscapesAndCutsAStatusText) {
  EXPECT_EQ(EncodeStatusText(" 5% of é\r\n "), "%205%25 of %C3%A9%0D%0A%20");
  EXPECT_TRUE(
      EncodeStatusText(std::string(6999, 'a') + "éé").ends_with("a%C3%A9"));
  EXPECT_LT(EncodeStatusText(std::string(9000, '\x80')).size(), 7100U);
}

TEST(GrpcFormatTest, InflatesUpToTheLimit) {
  for (const size_t size : {0, 1, 100, 9999, 10'000}) {
    const std::string text(size, 'a');
    EXPECT_EQ(ReadFlagged(Gzip(text)).value(), text);
  }
  for (const size_t size : {10'001, 1'000'000}) {
    EXPECT_TRUE(absl::IsResourceExhausted(
        ReadFlagged(Gzip(std::string(size, 'a'))).status()));
  }
}

TEST(GrpcFormatTest, RejectsDamagedOrUndeclaredCompression) {
  const std::string packed = Gzip("some keys");
  for (size_t size = 0; size < packed.size(); ++size) {
    EXPECT_TRUE(absl::IsInternal(ReadFlagged(packed.substr(0, size)).status()));
  }
  EXPECT_TRUE(absl::IsInternal(ReadFlagged(packed + "x").status()));
  EXPECT_TRUE(
      absl::IsInternal(ReadFlagged(packed, Encoding::kGzip, 2).status()));
  EXPECT_TRUE(
      absl::IsInternal(ReadFlagged(packed, Encoding::kIdentity).status()));
  EXPECT_TRUE(absl::IsUnimplemented(
      ReadFlagged(packed, Encoding::kUnsupported).status()));
  EXPECT_EQ(ReadFlagged("plain", Encoding::kUnsupported, 0).value(), "plain");
}

TEST(GrpcFormatTest, ReadsMessagesFromFramesOfAnySize) {
  const std::vector<std::string> sent = {"a", "", std::string(300, 'b'), ""};
  std::string stream;
  for (const std::string& message : sent) stream += Framed(message);
  Budget budget(300);
  for (size_t size = 1; size <= stream.size(); ++size) {
    MessageReader reader;
    std::vector<std::string> got;
    for (size_t at = 0; at < stream.size(); at += size) {
      auto frame = absl::string_view(stream).substr(at, size);
      while (!frame.empty()) {
        const auto message =
            reader.Read(frame, Encoding::kIdentity, 300, budget);
        ASSERT_TRUE(message.ok());
        if (message->has_value()) got.push_back(**message);
      }
    }
    ASSERT_EQ(got, sent) << size;
    ASSERT_EQ(budget.held(), 0U);
  }
}

TEST(GrpcFormatTest, LimitsTheMemoryOfIncompleteMessages) {
  const std::string whole = Framed(std::string(100, 'a'));
  Budget budget(100);
  const auto begin = [&](MessageReader& reader) {
    auto part = absl::string_view(whole).substr(0, 65);
    return reader.Read(part, Encoding::kIdentity, 100, budget).status();
  };
  MessageReader first;
  MessageReader second;
  EXPECT_TRUE(begin(first).ok());
  EXPECT_TRUE(absl::IsResourceExhausted(begin(second)));
}

}  // namespace
}  // namespace paramo::rpc
