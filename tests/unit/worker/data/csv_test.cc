// Delimited text: rows, quoting, keys, blocks and refusals.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <fstream>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/random.h"
#include "common/features/cell_values.h"
#include "common/hash/name_key.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "tests/unit/worker/data/read_examples.h"
#include "tests/unit/worker/data/text_file.h"
#include "worker/data/cell_text.h"
#include "worker/data/files/example_files.h"

namespace paramo {
namespace {

using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::HasSubstr;

class CsvTest : public testing::Test {
 protected:
  CsvTest() {
    format_.label = "y";
    format_.categorical = {"c"};
  }

  // Reads `text` in blocks of `block_bytes`, and fills the members.
  absl::Status Read(const std::string& text,
                    uint64_t block_bytes = UINT64_MAX) {
    const TextFile file(text);
    keys_.clear();
    others_.clear();
    bytes_read_ = 0;
    testing::internal::CaptureStderr();
    absl::Status status = ReadBlocks(file.path(), block_bytes);
    log_ = testing::internal::GetCapturedStderr();
    return status;
  }

  std::string Refusal(const std::string& text,
                      uint64_t block_bytes = UINT64_MAX) {
    return std::string(Read(text, block_bytes).message());
  }

  // Expects that `text` holds these categories of column c.
  void Expect(const std::string& text, const std::vector<std::string>& values) {
    ASSERT_EQ(Read(text), absl::OkStatus());
    std::vector<uint64_t> keys;
    keys.reserve(values.size());
    for (const std::string& value : values) keys.push_back(RawKey(value));
    EXPECT_EQ(keys_, keys) << text;
  }

  static uint64_t RawKey(absl::string_view value) {
    return NameKey("c") + Mix64(NameKey(value));
  }

  ExampleFormat format_;
  std::vector<uint64_t> keys_;
  std::vector<std::string> others_;  // "label weight id" of each example
  std::string log_;
  uint64_t bytes_read_ = 0;

 private:
  absl::Status ReadBlocks(const std::string& path, uint64_t block_bytes) {
    const ExampleSink sink = [&](const Example& example, const Position&) {
      for (const Feature& feature : example.features) {
        keys_.push_back(feature.key);
      }
      others_.push_back(
          absl::StrCat(example.label, " ", example.weight, " ", example.id));
      return absl::OkStatus();
    };
    const auto blocks = ListDataBlocks(path, format_, block_bytes);
    if (!blocks.ok()) return blocks.status();
    uint64_t last = 0;
    for (const DataBlock& block : *blocks) {
      const auto read = ReadBlock(block, format_, OneByOne(sink));
      if (!read.ok()) return read.status();
      EXPECT_EQ(read->first, std::exchange(last, read->last));
      bytes_read_ += read->bytes_read;
    }
    return absl::OkStatus();
  }
};

TEST_F(CsvTest, SpellingsOfOneValueShareAKey) {
  Expect("y,c\n1,123.0\n1,-7.00\n1,1e+05\n1,1.2345678E7\n1,0.0\n1,TRUE\n",
         {"123", "-7", "100000", "12345678", "0", "true"});
  Expect("y,c\n1,Cafe\u0301\n1,\u1112\u1161\n1,\u00a0NA\n", {"Café", "하", ""});
}

TEST_F(CsvTest, BinaryValuesKeepTheKeysOfWindows1252) {
  EXPECT_EQ(CanonicalValue("Caf\xe9"), "Café");
  EXPECT_EQ(CanonicalValue("\x80 5"), "€ 5");
  EXPECT_EQ(CanonicalValue("\xa0NA"), "");
}

TEST_F(CsvTest, ARowThatIsNotUtf8NamesItsLineAndTheConversion) {
  // A category, a label, another column, and a character across two lines.
  for (const char* row : {"1,Caf\xe9,", "\xe4\xe0,a,", "1,a,\xe9",
                          "1,\"a\n\xe9\",", "1,\"\xc3\n\xa9\","}) {
    const std::string text = absl::StrCat("y,c,note\n1,é,\n", row, "\n");
    EXPECT_THAT(Refusal(text),
                AllOf(HasSubstr(":3: the text is not UTF-8 at `\\x"),
                      HasSubstr("`iconv -f cp1252 -t utf-8`")));
  }
}

TEST_F(CsvTest, AHeaderThatIsNotUtf8IsNeverSkipped) {
  format_.categorical = {"é"};
  format_.max_bad_rows.percent = 100;
  EXPECT_THAT(Refusal("y,\xe9\n1,a\n"), HasSubstr(":1: the text is not UTF-8"));
  format_.columns = {"y", "é"};
  EXPECT_THAT(Refusal("y,\xe9\n1,a\n"), HasSubstr(":1: the text is not UTF-8"));
}

TEST_F(CsvTest, LinesThatEndInCrAloneAreRefused) {
  for (const uint64_t block_bytes : {uint64_t{4}, UINT64_MAX}) {
    EXPECT_THAT(Refusal("y,c,note\r1,a,\r2,b,\r", block_bytes),
                HasSubstr(":1: the lines end in CR alone; convert"));
  }
}

TEST_F(CsvTest, SpellingsOfOneInstantShareAKeyAndANumber) {
  for (const char* time :
       {"", " 00:00", " 00:00:00.000000000", "T00:00:00.000Z", " 01:00:00+01",
        "T05:30:00+0530", " 00:00:00 UTC"}) {
    const std::string text = absl::StrCat("2024-03-01", time);
    Expect("y,c\n1," + text, {"2024-03-01"});
    for (const bool decimal_comma : {false, true}) {
      float seconds = 0;
      EXPECT_TRUE(ParseNumberCell(text, decimal_comma, seconds));
      EXPECT_EQ(seconds, 1709251200.0F);
    }
  }
  Expect("y,c\n1,2024-02-29T23:30:01.250-01:00", {"2024-03-01 00:30:01.25"});
  float seconds = 0;
  EXPECT_TRUE(ParseNumberCell("1969-12-31 23:59:58.25", false, seconds));
  EXPECT_EQ(seconds, -1.75);
  for (const char* text :
       {"2023-02-29 00:00", "2024-00-01 00:00", "2024-01-00 00:00",
        "2024-01-01 24:00", "2024-01-01T00:00:00.", "2024-01-01 00:00+1",
        "2024-01-01 00:00 CET"}) {
    Expect(absl::StrCat("y,c\n1,", text), {text});
    EXPECT_FALSE(ParseNumberCell(text, false, seconds)) << text;
  }
  format_.key_version = 1;
  Expect("y,c\n1,2024-03-01T00:00:00", {"2024-03-01T00:00:00"});
}

TEST_F(CsvTest, ADateWithOneReadingIsANumberButKeepsItsKey) {
  for (const char* text :
       {"2024/03/01", "2024.3.1", "2024-3-1", "1 Mar 2024", "01-MAR-2024",
        "March 1, 2024", "Mar. 1, 2024", "2024-Mar-01", "2024/3/1 0:00",
        "1 March 2024 01:00:00+01"}) {
    for (const bool decimal_comma : {false, true}) {
      float seconds = 0;
      EXPECT_TRUE(ParseNumberCell(text, decimal_comma, seconds)) << text;
      EXPECT_EQ(seconds, 1709251200.0F) << text;
    }
    Expect(absl::StrCat("y,c\n1,\"", text, "\""), {text});
  }
}

TEST_F(CsvTest, AnotherDateIsRefusedWithTheIsoSpelling) {
  format_.numeric = {"x"};
  const auto refusal = [&](const char* cell) {
    return Refusal(absl::StrCat("y,c,x\n1,a,\"", cell, "\"\n"));
  };
  for (const char* cell :
       {"01/03/2024", "25.12.2024", "3-1-2024 9:30", "1/3/24", "1-Mar-24",
        "2023/02/29", "2024/13/01", "2024/3/1 1:00 PM"}) {
    EXPECT_THAT(refusal(cell), HasSubstr("in column `x` is a date")) << cell;
    EXPECT_THAT(refusal(cell), HasSubstr("YYYY-MM-DD")) << cell;
  }
  for (const char* cell : {"1.400.000", "1.2.3", "10.20.30.40", "12 34 56",
                           "1 Ma 2024", "Mar 2024", "May May 2024", "1/2/"}) {
    EXPECT_THAT(refusal(cell), HasSubstr("is not a finite number")) << cell;
  }
}

TEST_F(CsvTest, AnOrderGivesADateOneReading) {
  constexpr float kFirstOfMarch = 1709251200.0F;  // of 2024
  const auto read = [](const char* text, DateOrder order) {
    float seconds = 0;
    return ParseNumberCell(text, false, seconds, order) ? seconds : -1;
  };
  for (const auto& [day_first, month_first] :
       {std::pair("01/03/2024", "03/01/2024"),
        {"1.3.2024", "3.1.2024"},
        {"01-03-24", "3-1-24 0:00"},
        {"1.3.24 12:00 am", "3/1/2024 12:00:00AM"},
        {"1-Mar-24", "1-Mar-24"},
        {"Mar 1, 24", "Mar 1, 24"},
        {"2024/3/1", "2024/3/1"}}) {
    EXPECT_EQ(read(day_first, DateOrder::kDayFirst), kFirstOfMarch);
    EXPECT_EQ(read(month_first, DateOrder::kMonthFirst), kFirstOfMarch);
  }
  EXPECT_EQ(read("1/2/70 1:30 PM", DateOrder::kMonthFirst), 37.5 * 3600);
  EXPECT_EQ(read("1/1/70 12:00 PM", DateOrder::kMonthFirst), 12 * 3600);
  for (const char* text : {"12/25/2024", "30.2.2024", "1/3/2024 13:00 PM"}) {
    EXPECT_EQ(read(text, DateOrder::kDayFirst), -1) << text;
  }
  format_.numeric = {"x", "z"};
  format_.dates = {{"z", DateOrder::kDayFirst}};
  EXPECT_EQ(Read("y,c,x,z\n1,a,1,25.12.2024\n"), absl::OkStatus());
  EXPECT_THAT(Refusal("y,c,x,z\n1,a,25.12.2024,1\n"), HasSubstr("data.dates"));
  for (const char* cell : {"12/25/2024", "45296", "25.12"}) {
    EXPECT_THAT(Refusal(absl::StrCat("y,c,x,z\n1,a,1,", cell)),
                HasSubstr("not a valid date in the order day_first"));
  }
}

TEST_F(CsvTest, ACountThatEqualsTheSumAboveItIsNoTotal) {
  format_.numeric = {"x", "z"};
  std::string text = "y,c,x,z\n";
  for (int row = 0; row < 5; ++row) text += "1,a,1,2\n";
  for (const char* rows :
       {"1,,5,2\n1,a,1,2\n", "1,,5,10\n1,a,1,2\n", "1,,5,10\n"}) {
    ASSERT_EQ(Read(text + rows), absl::OkStatus());
    EXPECT_FALSE(log_.contains("totals")) << rows;
  }
}

TEST_F(CsvTest, ReportsARowOfUnitsThatGetsAScore) {
  format_.needs_label = false;
  format_.numeric = {"x"};
  ASSERT_EQ(Read("y,x,c\n,-,-\n,-,a\n"), absl::OkStatus());
  EXPECT_EQ(others_.size(), 2u);
  EXPECT_THAT(log_, HasSubstr("missing values: 1 (first at line 2)"));
}

TEST_F(CsvTest, AHeaderOverridesTheGivenColumns) {
  format_.columns = {"y", "c", "d"};
  Expect("\nd;C;y\nx;a;1\n", {"a"});
  ASSERT_EQ(Read("c,y\na,1\nb,2\nc,3\n", /*block_bytes=*/5), absl::OkStatus());
  EXPECT_THAT(others_, ElementsAre("1 1 ", "2 1 ", "3 1 "));
  Expect("1,c,d\n", {"c"});
  EXPECT_THAT(log_, HasSubstr("name a column and are read as data: 1"));
  format_.needs_label = false;
  Expect("d,c\nx,a\n", {"a"});
  Expect(",c,d\n0,a,x\n", {"a"});
  format_.categorical = {"y2", "c", "d"};
  EXPECT_THAT(Refusal("c,d,e\na,b,c\n"), HasSubstr("has no column `y2`"));
}

TEST_F(CsvTest, DifferentValuesKeepTheirKeys) {
  const std::vector<std::string> values = {
      "007", "007.0", "1.10",  "1.5",   "1e05", "12e3", "1.",
      ".0",  "+1",    "1.0.0", "1e+99", "Ab",   "ｆ",   "1.25e+01"};
  Expect("y,c\n1," + absl::StrJoin(values, "\n1,"), values);
}

TEST_F(CsvTest, KeyVersionOneHashesValuesAsWritten) {
  format_.key_version = 1;
  Expect("y,c\n1,123.0\n1,e\u0301\n1,\xe9\n1,True\n1, a\u00a0z \n1,null\n",
         {"123.0", "e\u0301", "\xe9", "True", "a z", ""});
}

TEST_F(CsvTest, FindsAColumnInAnySpelling) {
  format_.categorical = {"é"};
  for (const char* text : {"y,é\n1,a", "y,e\u0301\n1,a"}) {
    ASSERT_EQ(Read(text), absl::OkStatus());
    EXPECT_THAT(keys_, ElementsAre(CategoryKey(ColumnKey("e\u0301"), "a")));
  }
  EXPECT_THAT(Refusal("y,用户,a\u200b\n"),
              HasSubstr("no column `é`; its columns are y, 用户, a"));
  EXPECT_EQ(Quoted("é\u200b\xff\x1b"), "`é<U+200B>\\xff\\x1b`");
}

TEST_F(CsvTest, EveryLineOfOneColumnGetsAScore) {
  format_.needs_label = false;
  Expect("c\na\n\nC\nb\n", {"a", "", "C", "b"});
  EXPECT_THAT(log_, HasSubstr("scored as missing values: 1 (first at line 3"));
  EXPECT_THAT(log_, HasSubstr("scored as values: 1 (first at line 4)"));
  format_.columns = {"y", "c"};
  Expect("\n\na\n", {"", "", "a"});
}

TEST_F(CsvTest, ReportsWhatItSkips) {
  format_.needs_label = false;
  Expect("Report\n2024\nx,c\n1,a\n\n,\nx,c\nX,C\n", {"a", ""});
  EXPECT_THAT(log_, HasSubstr("skipped before the header: 2"));
  EXPECT_THAT(log_, HasSubstr("missing values: 1 (first at line 6)"));
  EXPECT_THAT(log_, HasSubstr("get no score: 1 (first at line 5)"));
  EXPECT_THAT(log_, HasSubstr("equal the header: 2 (first at line 7)"));
  Expect("x,c\n1,a\n", {"a"});
  EXPECT_EQ(log_, "");
}

TEST_F(CsvTest, ReportsRowsThatAQuoteSwallows) {
  const std::string text = "y\tc\n1\t\"a\n0\tb\n1\tc\"\n";
  for (const uint64_t block_bytes : {uint64_t{5}, UINT64_MAX}) {
    EXPECT_THAT(Refusal(text, block_bytes),
                HasSubstr(":2: a quote joins this line with later lines"));
  }
  Expect("y,c\n1,\"a\nb, c\nd, e\"\n", {"a\nb, c\nd, e"});  // prose
  format_.stated.quote = true;
  Expect(text, {"a\n0\tb\n1\tc"});
  EXPECT_THAT(log_, HasSubstr("earlier line: 2 (first at line 3)"));
  EXPECT_THAT(log_, HasSubstr("data.quote: none"));
  format_.quote = 0;
  Expect(text, {"\"a", "b", "c\""});
}

TEST_F(CsvTest, ReadsOtherQuotesAndEscapes) {
  const std::string spark = R"(y,c
1,"24\" tv"
1,"a,\\"
1,\N
1,""
1,a\"b\c)";
  EXPECT_THAT(Refusal(spark), HasSubstr("data.escape: '\\'"));
  format_.escape = '\\';
  Expect(spark, {"24\" tv", "a,\\", "", "", "a\"b\\c"});
  format_.quote = '\'';
  Expect("y,c\n1,'a,''b'\n1,\"\n", {"a,'b", "\""});
  format_.quote = 0;
  Expect("y,c\n1,a\\,b\n1,a\\", {"a,b", "a\\"});
}

TEST_F(CsvTest, ItemsCountOnceInAnyOrder) {
  format_.categorical = {};
  format_.multi_valued = {"c"};
  const auto [low, high] = std::minmax({RawKey("a"), RawKey("7")});
  ASSERT_EQ(Read("y,c\n1,a|7\n1, 7.0 | a||a|NA\n1,\n"), absl::OkStatus());
  EXPECT_THAT(keys_, ElementsAre(low, high, low, high));
  EXPECT_EQ(others_.size(), 3u);
  format_.separator = "/";
  Expect("y,c\n1,N/A\n1,a/a\n1,['b']\n", {"a", "['b']"});
  EXPECT_THAT(log_, HasSubstr("in brackets: 1"));
}

TEST_F(CsvTest, AListHasTheItemsOfItsJoinedText) {
  format_.categorical = {};
  format_.multi_valued = {"c"};
  format_.reading_version = kReadingVersion;
  format_.quote = 0;
  for (const auto& [list, joined] : {std::pair("[3, 17]", "3|17"),
                                     {"{3,17,NULL}", "3|17"},
                                     {"[ 3 17]", "3|17"},
                                     {"[3.0, 17.5, None]", "3|17.5"},
                                     {"(3, 17)", "3|17"},
                                     {"('a',)", "a"},
                                     {"(None, 'a')", "a"},
                                     {"{'a', 'b c'}", "a|b c"},
                                     {R"(["a,b","\u00e9"])", "a,b|é"},
                                     {R"({a,"b, \"c"})", R"(a|b, "c)"},
                                     {"[new york, men's]", "new york|men's"},
                                     {"[a|b]", "a|b"},
                                     {"[]", ""},
                                     {"set()", ""}}) {
    ASSERT_EQ(Read(absl::StrCat("y\tc\n1\t", joined)), absl::OkStatus());
    const std::vector<uint64_t> expected = keys_;
    ASSERT_EQ(Read(absl::StrCat("y\tc\n1\t", list)), absl::OkStatus()) << list;
    EXPECT_EQ(keys_, expected) << list;
  }
  Expect("y\tc\n1\t[a]|[a]", {"[a]"});
  for (const char* list : {"[[1], [2]]", "[0 1 ... 8 9]", "{'a': 1}", "['a]",
                           "[0.33333333 1.]", "[date(2013, 1, 1)]"}) {
    EXPECT_THAT(Refusal(absl::StrCat("y\tc\n1\t", list)),
                HasSubstr("in column `c` is not a flat and complete list"));
  }
}

TEST_F(CsvTest, ReadsTheDatesOfLogsAndTheNullsOfDates) {
  constexpr float kTime = 1704467045.0F;  // 2024-01-05 15:04:05
  for (const auto& [text, expected] : {std::pair("1/5/2024, 3:04:05 PM", kTime),
                                       {"05/Jan/2024:16:04:05 +0100", kTime},
                                       {"20240105", 1704412800.0F}}) {
    float seconds = 0;
    EXPECT_TRUE(ParseNumberCell(text, false, seconds, DateOrder::kMonthFirst));
    EXPECT_EQ(seconds, expected) << text;
  }
  format_.numeric = {"x"};
  format_.dates = {{"x", DateOrder::kDayFirst}};
  Expect("y,c,x\n1,a,NaT\n1,b,0000-00-00 00:00:00\n", {"a", "b"});
  EXPECT_THAT(Refusal("y,c,x\n1,a,20012024"), HasSubstr("not a valid date"));
}

TEST_F(CsvTest, ReadsHivesDelimiterAndNamesItsCompression) {
  Expect("y\001c\n1\001a\n", {"a"});
  EXPECT_THAT(Refusal("\x78\x9c\x01\x02"), HasSubstr("zlib"));
}

TEST_F(CsvTest, ABlockOfNulsIsOneBadRow) {
  const std::string text = "y,c\n1,a\n" + std::string(3000, '\0') + "\n1,b\n";
  EXPECT_THAT(Refusal(text), AllOf(HasSubstr(":3: expected 2 columns"),
                                   HasSubstr("a block of NUL bytes")));
}

TEST_F(CsvTest, AnErrorForTheClusterHasNoCell) {
  format_.numeric = {"x"};
  for (const char* text :
       {"y,c,x\n1,a,secret\n", "y,c,x\n1,a,` secret `secret\n",
        "y,c,x\nsecret\n", "y,c,x\n1,\xe9`secret,1\n", "1,secret,2\n"}) {
    const absl::Status error = Read(text);
    ASSERT_THAT(std::string(error.message()), HasSubstr("secret"));
    EXPECT_THAT(std::string(WithoutCells(error).message()),
                testing::Not(HasSubstr("secret")));
  }
  EXPECT_THAT(std::string(WithoutCells(Read("y,c,x\n1,a,b\n")).message()),
              HasSubstr(":2: `...` in column `x` is not a finite number"));
}

TEST_F(CsvTest, TrainingNeedsTheWeightAndPredictionTheId) {
  format_.weight = "w";
  format_.id = "row";
  Expect("y,w,c\n1,2.5,a\n0,0,a\n", {"a", "a"});
  EXPECT_THAT(others_, ElementsAre("1 2.5 ", "0 0 "));
  for (const char* weight : {"", "-1", "nan", "inf", "heavy"}) {
    EXPECT_THAT(Refusal(absl::StrCat("y,w,c\n1,", weight, ",a\n")),
                HasSubstr(":2: the weight in column `w` is"));
  }
  format_.needs_label = false;
  EXPECT_THAT(Refusal("c\na\n"), HasSubstr("no column `row`"));
  format_.columns = {"y", "w", "row", "c"};
  Expect("07.0,a\n", {"a"});
  EXPECT_THAT(others_, ElementsAre(" 1 07.0"));
}

TEST_F(CsvTest, BlocksOfAnySizeHoldEachRowOnce) {
  const char* const kCells[] = {
      "a",          "",           "\"a,b\"", "\"a\nb\"",
      "\"\n1,\n\"", "\"\"\"\n\"", "5\" x",   "\"a\n\nb,c\""};
  for (uint32_t seed = 0; seed < 40; ++seed) {
    std::mt19937 random(seed);
    const char* end = seed % 2 == 0 ? "\n" : "\r\n";
    std::string text = absl::StrCat("\xef\xbb\xbfTitle", end, "t,y,c", end);
    for (int row = 0; row < 60; ++row) {
      const char* first = kCells[random() % std::size(kCells)];
      absl::StrAppend(&text, first, ",", row, ",",
                      kCells[random() % std::size(kCells)], end,
                      row % 9 == 0 ? end : "");
    }
    ASSERT_EQ(Read(text), absl::OkStatus());
    const auto whole = std::pair(keys_, others_);
    ASSERT_EQ(others_.size(), 60u);
    ASSERT_EQ(Read(text, 1 + seed * 5), absl::OkStatus()) << seed;
    EXPECT_EQ(std::pair(keys_, others_), whole) << seed;
  }
}

TEST_F(CsvTest, BlocksOfOtherTextHoldEachRowOnce) {
  const auto check = [&](const std::string& text) {
    for (uint64_t bytes = 1; bytes < text.size(); ++bytes) {
      ASSERT_EQ(Read(text, bytes), absl::OkStatus());
      EXPECT_THAT(others_, ElementsAre("1 1 ", "2 1 ", "3 1 ")) << bytes;
    }
  };
  check("y,c\r\n1,a\r\n2,b\r\n3,c");
  format_.columns = {"y", "c"};
  check("\n1,a\n2,b\n3,c\n");
  format_ = {};
  check("1 5:1\n# note\n2 6:1\n3 7:1\n");
}

TEST_F(CsvTest, ABlockReadsLittleMoreThanItselfAndKnowsItsLines) {
  std::string text = "y,c\n";
  for (int row = 0; row < 10000; ++row) text += row % 10 ? "1,abcdefg\n" : "\n";
  ASSERT_EQ(Read(text, text.size() / 4), absl::OkStatus());
  EXPECT_LT(bytes_read_, text.size() * 11 / 10);
  EXPECT_THAT(log_, HasSubstr("blank rows skipped: 1000 in all blocks read"));
  EXPECT_THAT(Refusal(text + "1\n" + text, 5000),
              HasSubstr(":10002: expected 2 columns, found 1 in `1`"));
}

TEST_F(CsvTest, ACutInsideAValueThatLooksLikeRowsIsAnError) {
  std::string text = "y,c\n1,\"";
  for (int row = 0; row < 100; ++row) text += "1,a\n";
  format_.stated.quote = true;
  EXPECT_THAT(Refusal(text + "\"\n", 100), HasSubstr("compress the file"));
}

TEST_F(CsvTest, ACompressedFileIsOneBlockAndAChangedFileIsRefused) {
  const TextFile file("y,c\n1,a\n", TextFile::Form::kGzip);
  const auto blocks = ListDataBlocks(file.path(), format_, 1);
  ASSERT_EQ(blocks.value().size(), 1u);
  std::ofstream(file.path(), std::ios::app) << "0,b\n";
  const ExampleSink ignore = [](const Example&, const Position&) {
    return absl::OkStatus();
  };
  EXPECT_TRUE(absl::IsFailedPrecondition(
      ReadBlock(blocks->front(), format_, OneByOne(ignore)).status()));
  // The appended row is not dropped silently.
  EXPECT_TRUE(
      absl::IsDataLoss(ReadExamples(file.path(), format_, OneByOne(ignore))));
}

TEST_F(CsvTest, ReadsColumnNames) {
  const TextFile empty(""), file("y;a,b;c\n");
  for (const bool needs_label : {true, false}) {
    format_.needs_label = needs_label;
    EXPECT_THAT(
        ReadColumnNames(empty.path() + "\n" + file.path(), format_).value(),
        ElementsAre("y", "a,b", "c"));
  }
  EXPECT_FALSE(ReadColumnNames(empty.path(), format_).ok());
  EXPECT_THAT(
      std::string(
          ListDataFiles(file.path() + "\n" + file.path()).status().message()),
      HasSubstr("named twice"));
}

}  // namespace
}  // namespace paramo
