#include "common/scoring/request_timeout.h"

#include <gtest/gtest.h>

#include <array>
#include <random>
#include <string>

namespace paramo::scoring {
namespace {

TEST(RequestTimeoutTest, IsFoundBeforeAndAfterTheInputs) {
  for (const char* body : {
           R"({"parameters":{"timeout":2500},"inputs":[]})",
           R"({"inputs":[{"data":["}","\"]"]}],"parameters":{"timeout":2500}})",
           R"( { "parameters" : { "a": {"b": 1}, "timeout" : 2.5e3 , "c": 1}})",
           R"({"id":"parameters","parameters":{"timeout":2500}}binary)",
       }) {
    EXPECT_EQ(FindRequestTimeout(body), absl::Microseconds(2500)) << body;
  }
}

TEST(RequestTimeoutTest, OnlyAPositiveNumberOfTheRequestItselfCounts) {
  for (const char* body : {
           "",
           R"({"parameters)",
           R"({"id":"\)",
           R"({"parameters":{"timeout":0}})",
           R"({"parameters":{"timeout":-5}})",
           R"({"parameters":{"timeout":"5"}})",
           R"({"parameters":{"timeout":NaN}})",
           R"({"parameters":{"inner":{"timeout":5}}})",
           R"({"parameters":{},"timeout":5})",
           R"({"inputs":[{"parameters":{"timeout":5}}]})",
           R"({"id":"\"parameters\":{\"timeout\":5}"})",
           R"({"inputs":[]}{"parameters":{"timeout":5}})",
       }) {
    EXPECT_EQ(FindRequestTimeout(body), std::nullopt) << body;
  }
}

// Quotes, escapes and brackets fall on every position of the scan's blocks.
TEST(RequestTimeoutTest, IsFoundAfterLongInputsWithAnyText) {
  constexpr std::array kPieces = {R"(\")", R"(\\)", "]",      "}",
                                  "[",     "{",     R"(",")", R"("],[")"};
  for (unsigned seed = 0; seed < 500; ++seed) {
    std::mt19937 random(seed);
    std::string body = R"({"inputs":[[")";
    for (int i = 0; i < 20; ++i) {
      body.append(random() % 150, 'x');
      body += kPieces[random() % kPieces.size()];
    }
    EXPECT_EQ(FindRequestTimeout(body), std::nullopt) << body;
    body += R"(",{"parameters":{"timeout":1}}]],"parameters":{"timeout":7}})";
    EXPECT_EQ(FindRequestTimeout(body), absl::Microseconds(7)) << body;
  }
}

TEST(RequestTimeoutTest, IsAtMostAnHour) {
  EXPECT_EQ(FindRequestTimeout(R"({"parameters":{"timeout":1e300}})"),
            absl::Hours(1));
}

}  // namespace
}  // namespace paramo::scoring
