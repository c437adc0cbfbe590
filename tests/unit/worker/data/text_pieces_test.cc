// Parsing in pieces gives the examples, warnings and errors of a single pass.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <sstream>
#include <string>
#include <thread>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "tests/unit/worker/data/text_file.h"
#include "worker/data/files/example_files.h"

namespace paramo {
namespace {

class TextPiecesTest : public testing::Test {
 protected:
  TextPiecesTest() {
    format_.numeric = {"x"};
    format_.categorical = {"c"};
  }

  // Expects the same outcome for each size of piece and number of threads.
  std::string ReadInAllWays(const std::string& text,
                            TextFile::Form form = TextFile::Form::kPlain) {
    const TextFile file(text, form);
    std::string whole = Describe(file, SIZE_MAX / 2, Threads());
    for (const size_t bytes : {1, 7, 40}) {
      EXPECT_EQ(Describe(file, bytes, Threads()), whole) << text;
      EXPECT_EQ(Describe(file, bytes, threads_), whole) << text;
    }
    return whole;
  }

  ExampleFormat format_;

 private:
  // Lists the examples with their lines, the status, and the reported rows.
  std::string Describe(const TextFile& file, size_t bytes,
                       const Threads& threads) {
    std::string text;
    const std::thread::id caller = std::this_thread::get_id();
    PieceSink sink = OneByOne([&](const Example& example, const Position& at) {
      EXPECT_EQ(std::this_thread::get_id(), caller);
      absl::StrAppend(&text, "@", at.line(), " ", example.label);
      for (const absl::string_view cell : example.cells)
        absl::StrAppend(&text, " <", cell, ">");
      for (const Feature& feature : example.features) {
        absl::StrAppend(&text, " ", feature.key, ":", feature.value);
      }
      return example.label == "9" ? at.Error("refused") : absl::OkStatus();
    });
    sink.threads = threads;
    sink.text_bytes = bytes;
    testing::internal::CaptureStderr();
    const auto blocks = ListDataBlocks(file.path(), format_, UINT64_MAX);
    const auto read = ReadBlock(blocks.value().front(), format_, sink);
    const absl::Status status = read.ok() ? read->misread : read.status();
    std::istringstream log(testing::internal::GetCapturedStderr());
    for (std::string line; std::getline(log, line);) {
      if (line.find("(first at") == std::string::npos) continue;
      text += line.substr(line.find(file.path()));
    }
    return text + status.ToString();
  }

  const Threads threads_{3};
};

TEST_F(TextPiecesTest, QuotedLinesMayLookLikeRowsOrErrors) {
  const std::string text =
      "label,x,c\n1,1,5\" nail\n0,2,\"a\n1,3,b\n\nbad\n\"\"c\"\n1,4,d";
  for (const auto form : {TextFile::Form::kPlain, TextFile::Form::kGzip}) {
    EXPECT_THAT(ReadInAllWays(text, form),
                testing::AllOf(
                    testing::HasSubstr("@7 0 <2> <a\n1,3,b\n\nbad\n\"c>"),
                    testing::HasSubstr("@8 1 <4> <d>"),
                    testing::HasSubstr("earlier line: 4 (first at line 4)")));
  }
}

TEST_F(TextPiecesTest, TheFirstErrorInTheFileIsReported) {
  const std::string rows = "label,x,c\n1,1,a\n0,2,\"b\nc\"\n";
  EXPECT_THAT(ReadInAllWays(rows + "9,1,a\n1,z,a\n"),
              testing::HasSubstr(":5: refused"));
  EXPECT_THAT(ReadInAllWays(rows + "1,z,a\n9,1,a\n"),
              testing::HasSubstr(":5: `z` in column"));
  EXPECT_THAT(ReadInAllWays(rows + "1,1,\"a\n1,z,a\n9,1,a\n"),
              testing::HasSubstr(":5: a quoted value has no closing"));
  format_ = {};
  EXPECT_THAT(ReadInAllWays("1 1:1\n\n0 2:1 3:z\n1 z\n"),
              testing::HasSubstr(":3:9: `z` is not"));
}

TEST_F(TextPiecesTest, ChecksOfAColumnSeeAllPieces) {
  std::string text = "label;x;c\n";
  for (int row = 0; row < 8; ++row) text += "1;1.500;a\n";
  EXPECT_THAT(ReadInAllWays(text), testing::HasSubstr(":2: all points of"));
  EXPECT_THAT(ReadInAllWays(text + "1;0.5;a\n"),
              testing::Not(testing::HasSubstr("all points of")));
}

TEST_F(TextPiecesTest, RandomLinesDoNotDependOnThePieces) {
  const char* const lines[] = {"1,2,a",          "0,,\"b\"", "",
                               "label,x,c",      "1,3,c\"",  "0,4,\"d\n\ne\"",
                               "0,5,\"f\n1,6,g", "1,7,h\"\r"};
  BitGen random(1);
  for (int file = 0; file < 30; ++file) {
    if (file == 15) format_.columns = {"label", "x", "c"};
    std::string text = format_.columns.empty() ? "label,x,c\n" : "\n\n1,1,a\n";
    for (int i = 0; i < 20; ++i)
      absl::StrAppend(&text, lines[random.Below(std::size(lines))], "\n");
    ReadInAllWays(text);
  }
}

TEST_F(TextPiecesTest, ADelimiterIsFoundAtEveryOffset) {
  std::string text = "c,label,x\n";
  for (size_t n = 0; n < 100; ++n) text += std::string(n, 'c') + ",1,\n";
  const std::string read = ReadInAllWays(text);
  for (size_t n = 0; n < 100; ++n) {
    EXPECT_THAT(read,
                testing::HasSubstr(" 1 <> <" + std::string(n, 'c') + ">"));
  }
}

}  // namespace
}  // namespace paramo
