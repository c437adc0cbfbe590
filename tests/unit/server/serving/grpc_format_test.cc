#include "server/rpc/grpc_format.h"

#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace paramo::rpc {
namespace {

std::string Framed(const std::string& message) {
  const MessagePrefix prefix = MakePrefix(message.size());
  return std::string(prefix.begin(), prefix.end()) + message;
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

TEST(GrpcFormatTest, PeeksOnlyAtAWholePrefix) {
  const std::string whole = Framed(std::string(40'000, 'a'));
  EXPECT_EQ(PeekLength(whole.substr(0, 5)), 40'000U);
  EXPECT_EQ(PeekLength(whole.substr(0, 4)), 0U);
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
        const auto message = reader.Read(frame, 300, budget);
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
    return reader.Read(part, 100, budget).status();
  };
  MessageReader first;
  MessageReader second;
  EXPECT_TRUE(begin(first).ok());
  EXPECT_TRUE(absl::IsResourceExhausted(begin(second)));
}

}  // namespace
}  // namespace paramo::rpc
