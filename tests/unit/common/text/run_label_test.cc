#include "common/text/run_label.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

#include "common/text/unicode.h"

namespace paramo {
namespace {

using ::testing::StartsWith;

TEST(RunLabelTest, OnePathIsItsOwnLabel) {
  EXPECT_EQ(MakeRunLabel("clicks/Köln.csv"), "clicks/Köln.csv");
}

TEST(RunLabelTest, ListsWithTheSameLastPathHaveDifferentLabels) {
  const std::string label = MakeRunLabel("a.csv\nc.csv");
  EXPECT_THAT(label, StartsWith("c.csv and 1 more #"));
  EXPECT_NE(label, MakeRunLabel("b.csv\nc.csv"));
}

TEST(RunLabelTest, AnyPathGivesAShortLabelInUtf8) {
  std::string letters;
  for (int i = 0; i < 500; ++i) letters += "ö";
  for (const std::string& path :
       {letters, letters + "x", std::string("\xff")}) {
    const std::string label = MakeRunLabel(path);
    EXPECT_LE(label.size(), 80);
    EXPECT_TRUE(IsUtf8(label)) << label;
  }
}

}  // namespace
}  // namespace paramo
