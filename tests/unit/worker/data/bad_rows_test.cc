// Bad rows are skipped alike in pieces, blocks and shares, up to their limit.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <fstream>
#include <map>
#include <random>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "tests/unit/worker/data/text_file.h"
#include "worker/data/bad_rows/bad_row_report.h"
#include "worker/data/files/example_files.h"
#include "worker/data/record_bytes.h"
#include "worker/data/shares/partition.h"
#include "worker/data/shares/shared_data.h"

namespace paramo {
namespace {

using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::Not;

std::string NameOfBad(BadCause cause) {
  return absl::StrCat("bad ", static_cast<int>(cause));
}

class BadRowsTest : public testing::Test {
 protected:
  BadRowsTest() {
    format_.numeric = {"x"};
    format_.categorical = {"c"};
    format_.weight = "w";
    format_.max_bad_rows.rows = 1000;
  }

  // Returns the first number of each example, and NameOfBad for each bad row.
  absl::StatusOr<std::vector<std::string>> ListRows(
      const TextFile& file, uint64_t block_bytes = UINT64_MAX,
      size_t piece_bytes = 1 << 20) const {
    std::vector<std::string> rows;
    PieceSink sink = OneByOne(
        [&](const Example& example, const Position&) {
          rows.push_back(absl::StrCat(example.features.front().value));
          return absl::OkStatus();
        },
        [&](const BadRow& row, const Position&) {
          rows.push_back(NameOfBad(row.cause));
          return absl::OkStatus();
        });
    sink.text_bytes = piece_bytes;
    PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                            ListDataBlocks(file.path(), format_, block_bytes));
    for (const DataBlock& block : blocks) {
      PARAMO_RETURN_IF_ERROR(ReadBlock(block, format_, sink).status());
    }
    return rows;
  }

  // Reads the file in shares unless there is one worker, and sets log_.
  // As in a cluster, a survey reuses the records of earlier ones if `resume`.
  absl::StatusOr<LabelledData> Load(const TextFile& file, size_t workers,
                                    bool resume = false) {
    if (!resume) records_.clear();
    SurveyExchange exchange = LocalExchange(workers);
    exchange.gather =
        [&](SurveyTopic topic,
            const auto& compute) -> absl::StatusOr<std::vector<std::string>> {
      if (!records_.contains(topic)) {
        PARAMO_ASSIGN_OR_RETURN(auto records,
                                LocalExchange(workers).gather(topic, compute));
        records_[topic] = std::move(records);
      }
      return records_[topic];
    };
    const DataPaths paths = {file.path(), "", testing::TempDir()};
    const auto layout = DivideIntoShares(paths, format_, workers).value();
    EXPECT_EQ(layout.has_value(), workers > 1);
    testing::internal::CaptureStderr();
    auto data = layout ? std::make_shared<SharedData>(*layout, paths, format_)
                             ->Survey(exchange)
                       : LoadLabelledData(paths, format_);
    log_ = testing::internal::GetCapturedStderr();
    return data;
  }

  std::string Refusal(const TextFile& file, size_t workers = 1) {
    return std::string(Load(file, workers).status().message());
  }

  // Returns 1.2 MB in 10,000 rows, some of which `lines` replaces by number.
  static std::string MakeLog(const std::map<int, std::string>& lines) {
    std::string text = "label,x,w,c\n";
    for (int line = 2; line <= 10'001; ++line) {
      text += lines.contains(line) ? lines.at(line)
                                   : absl::StrCat(line % 2, ",", line, ",1,",
                                                  std::string(110, 'c'));
      text += '\n';
    }
    return text;
  }

  ExampleFormat format_;
  std::string log_;
  std::map<SurveyTopic, std::vector<std::string>> records_;
};

TEST_F(BadRowsTest, ExactlyTheDamagedRowsAreSkipped) {
  const std::pair<const char*, BadCause> kDamaged[] = {
      {"1,5", BadCause::kColumns},
      {"1,5,1,a0,6,1,b", BadCause::kColumns},
      {"1,5,1,\"torn", BadCause::kQuotes},
      {"1,\"5", BadCause::kQuotes},
      {"1,5,1,\"a\"b", BadCause::kQuotes},
      {"1,inf,1,a", BadCause::kNumber},
      {"1,1e39,1,\"a\nb\"", BadCause::kNumber},
      {"37,5,1,a", BadCause::kLabel},
      {"ick,5,1,a", BadCause::kLabel},
      {",5,1,a", BadCause::kLabel},
      {"1,5,1,\xcc\xe8\xf0", BadCause::kEncoding},
      {"1,5,-1,a", BadCause::kWeight}};
  const char* const kCells[] = {"a", "", "\"a,b\"", "\"a\nb\""};
  for (uint32_t seed = 0; seed < 60; ++seed) {
    SCOPED_TRACE(seed);
    std::mt19937 random(seed);
    format_.columns.clear();
    if (seed % 2 == 0) format_.columns = {"label", "x", "w", "c"};
    std::string text = seed % 2 == 0 ? "" : "label,x,w,c\n";
    std::vector<std::string> expected;
    for (int row = 0; row < 50; ++row) {
      if (random() % 5 == 0 || (row == 0 && seed % 4 == 0)) {
        const auto& [line, cause] = kDamaged[random() % std::size(kDamaged)];
        absl::StrAppend(&text, line, "\n");
        expected.push_back(NameOfBad(cause));
      } else {
        // Without quotes in some files, a torn value stays open to the end.
        absl::StrAppend(&text, row % 2, ",", row, ",1,",
                        kCells[random() % (seed % 3 == 0 ? 2 : 4)], "\n");
        expected.push_back(absl::StrCat(row));
      }
    }
    const TextFile file(text), packed(text, TextFile::Form::kGzip);
    EXPECT_EQ(ListRows(packed).value(), expected) << text;
    EXPECT_EQ(ListRows(file, UINT64_MAX, 1 + seed).value(), expected) << text;
    const auto in_blocks = ListRows(file, 1 + seed * 3);
    ASSERT_TRUE(in_blocks.ok()) << in_blocks.status() << text;
    EXPECT_EQ(*in_blocks, expected) << text;
  }
}

TEST_F(BadRowsTest, TwoDistantQuotesHideNoRows) {
  const TextFile file(MakeLog({{10, "1,5,1,\"a"}, {2000, "1,5,1,b\""}}));
  const std::vector<std::string> rows = ListRows(file).value();
  EXPECT_EQ(rows.size(), 10'000u);
  EXPECT_EQ(rows[8], NameOfBad(BadCause::kQuotes));
}

TEST_F(BadRowsTest, AShortFileWithoutAHeaderMayHaveOnlyBadRows) {
  format_.columns = {"label", "x", "w", "c"};
  EXPECT_THAT(ListRows(TextFile("\n1\t5")).value(),
              ElementsAre(NameOfBad(BadCause::kColumns)));
  format_.max_bad_rows = {};
  EXPECT_THAT(Refusal(TextFile("1\t5\n1\t5\t1\ta\n")),
              AllOf(HasSubstr(":1: expected 4 columns, found 2"),
                    HasSubstr("set data.max_bad_rows")));
}

TEST_F(BadRowsTest, LibsvmLinesAreSkipped) {
  format_ = {};
  format_.max_bad_rows.percent = 90;
  const TextFile file(
      "1 1:7\n1 2:nan\n1 3\n0.5 1:1\n:1 4:1\n0 1:1 1:2\n1 1:\xe9\n-1 1:8 # "
      "\xe9");
  for (const uint64_t block_bytes : {uint64_t{5}, UINT64_MAX}) {
    EXPECT_THAT(
        ListRows(file, block_bytes).value(),
        ElementsAre("7", NameOfBad(BadCause::kNumber),
                    NameOfBad(BadCause::kFeature), NameOfBad(BadCause::kLabel),
                    NameOfBad(BadCause::kLabel), NameOfBad(BadCause::kFeature),
                    NameOfBad(BadCause::kEncoding), "8"));
  }
}

TEST_F(BadRowsTest, TheJobSaysWhichLabelsAreBad) {
  const std::string bad = NameOfBad(BadCause::kLabel);
  const TextFile file(
      "label,x,w,c\nBuy,1,1,a\nview,2,1,a\n1.0,3,1,a\n2.5,4,1,a\ninf,5,1,a\n");
  EXPECT_THAT(ListRows(file).value(), ElementsAre(bad, bad, "3", bad, bad));
  format_.regression = true;
  EXPECT_THAT(ListRows(file).value(), ElementsAre(bad, bad, "3", "4", bad));
  format_.regression = false;
  format_.positive = "buy";
  format_.negative = "view";
  EXPECT_THAT(ListRows(file).value(), ElementsAre("1", "2", bad, bad, bad));
}

TEST_F(BadRowsTest, SharesReportTheRowsAndPlacesOfOneReader) {
  std::map<int, std::string> lines = {
      {2, "7,1,1,a"}, {9990, "1,1,1,\xe9"}, {10'001, "1,2"}};
  // Each block of 64 KiB then ends while a quote is open.
  for (int line = 300; line < 10'000; line += 400) lines[line] = "1,5,1,\"a";
  const TextFile file(MakeLog(lines));
  for (const size_t workers : {1, 2, 5}) {
    const auto data = Load(file, workers);
    ASSERT_TRUE(data.ok()) << data.status();
    EXPECT_EQ(data->train->shares(), workers);
    EXPECT_EQ(data->train->examples() + data->held_out->examples(), 9972u);
    EXPECT_THAT(data->bad_rows.by_cause, ElementsAre(1, 25, 0, 1, 0, 0, 1));
    EXPECT_THAT(log_, AllOf(HasSubstr("skipped 28 bad rows of 10000 (0.28%)"),
                            HasSubstr(":2: the label is `7`"),
                            HasSubstr(":1100: a quoted value has no closing"),
                            Not(HasSubstr(":1500: ")),
                            HasSubstr(":9990: the text is not UTF-8"),
                            HasSubstr(":10001: expected 4 columns")));
  }
}

TEST_F(BadRowsTest, ARestartedWorkerSkipsTheSameRows) {
  const TextFile file(MakeLog({{300, "1,5,1,\"a"}, {7000, "1,inf,1,a"}}));
  const auto first = Load(file, 3).value();
  EXPECT_THAT(log_, HasSubstr(":7000: `inf`"));
  const auto again = Load(file, 3, /*resume=*/true).value();
  EXPECT_THAT(log_, HasSubstr(":7000: `...` in column `x`"));
  EXPECT_THAT(again.bad_rows.by_cause, ElementsAre(0, 1, 1, 0, 0, 0, 0));
  EXPECT_EQ(LabelsOf(*again.train).value(), LabelsOf(*first.train).value());
}

TEST_F(BadRowsTest, AStoredRecordWithSixCountsKeepsItsMeaning) {
  std::string record;
  // The counts, the lines, the number of places, and one cause and line.
  for (const uint64_t word : {1, 2, 3, 4, 5, 6, 900, 1, 2, 77}) {
    record_bytes::Put(word, record);
  }
  record_bytes::PutList(std::string("why"), record);
  const std::vector<BlockBadRows> blocks = DecodeBadRows(record).value();
  ASSERT_EQ(blocks.size(), 1u);
  EXPECT_THAT(blocks[0].counts.by_cause, ElementsAre(1, 2, 3, 4, 5, 6, 0));
  EXPECT_EQ(blocks[0].lines, 900u);
  ASSERT_EQ(blocks[0].places.size(), 1u);
  EXPECT_EQ(blocks[0].places[0].line, 77u);
  EXPECT_EQ(EncodeBadRows(blocks), record);
}

TEST_F(BadRowsTest, ACorrectedRowIsNotRefusedForItsOldRecord) {
  format_.max_bad_rows = {};
  const TextFile file(MakeLog({{7000, "1,inf,1,a"}}));
  EXPECT_THAT(Refusal(file, 3), HasSubstr(":7000: "));
  std::ofstream(file.path()) << MakeLog({{7000, "1,0.0,1,a"}});
  EXPECT_EQ(Load(file, 3, /*resume=*/true).status(), absl::OkStatus());
}

TEST_F(BadRowsTest, TheLimitIsExactForAnyNumberOfWorkers) {
  std::map<int, std::string> lines;
  for (int line = 500; line < 10'000; line += 1000) lines[line] = "1,inf,1,a";
  const TextFile file(MakeLog(lines));
  for (const size_t workers : {1, 3}) {
    format_.max_bad_rows = {.rows = 10};
    EXPECT_TRUE(Load(file, workers).ok());
    format_.max_bad_rows = {.percent = 0.1};
    EXPECT_TRUE(Load(file, workers).ok());
    format_.max_bad_rows = {.percent = 0.099};
    EXPECT_THAT(Refusal(file, workers), HasSubstr("allows 0.099%"));
    for (const uint64_t rows : {9, 1}) {
      format_.max_bad_rows = {.rows = rows};
      EXPECT_THAT(Refusal(file, workers),
                  HasSubstr(absl::StrCat("max_bad_rows allows ", rows)));
      EXPECT_THAT(log_, Not(HasSubstr("reads all data")));
    }
  }
}

TEST_F(BadRowsTest, ByDefaultTheFirstBadRowIsRefusedWithoutRereading) {
  format_.max_bad_rows = {};
  for (const char* line :
       {"1,inf,1,a", "1,5", "1,5,1,\"a", "7,5,1,a", "x,5,1,a"}) {
    const TextFile file(MakeLog({{7000, line}, {8000, "1"}, {9000, "1"}}));
    EXPECT_THAT(Refusal(file, 3), AllOf(HasSubstr(":7000: "),
                                        HasSubstr("set data.max_bad_rows")));
    EXPECT_THAT(log_, Not(HasSubstr("reads all data")));
  }
}

TEST_F(BadRowsTest, AWrongGuessOfARowsStartIsNoBadRow) {
  std::string row = "1,5,1,\"";
  for (int i = 0; i < 40; ++i) row += "\n1,inf,1,a";
  std::map<int, std::string> lines = {{9000, "1,5"}};
  for (int line = 10; line < 3000; ++line) lines[line] = row + "\"";
  format_.max_bad_rows.rows = 1;
  format_.stated.quote = true;
  const auto data = Load(TextFile(MakeLog(lines)), 3);
  ASSERT_TRUE(data.ok()) << data.status();
  EXPECT_EQ(data->bad_rows.Total(), 1u);
  EXPECT_THAT(log_, HasSubstr("every worker reads all data"));
}

TEST_F(BadRowsTest, DataFarPastAShareIsRefusedEarly) {
  std::string text = "label,x,w,c\n";
  for (int row = 0; row < 100'000; ++row) text += "1,inf,1,abc\n";
  format_.max_bad_rows = {.percent = 1};
  for (const size_t workers : {1, 2}) {
    EXPECT_THAT(Refusal(TextFile(text), workers),
                HasSubstr("Reading stopped at 10000 bad rows"));
  }
}

TEST_F(BadRowsTest, BadRowsAtTheStartMayBeWithinTheShare) {
  std::string text = "label,x,w,c\n";
  for (int row = 0; row < 120'000; ++row) {
    text += row < 12'000 ? "1,inf,1,a\n" : row % 2 ? "1,123,1,a\n" : "0,1,1,\n";
  }
  format_.max_bad_rows = {.percent = 10};
  EXPECT_EQ(Load(TextFile(text), 1).value().bad_rows.Total(), 12'000u);
}

TEST_F(BadRowsTest, RatesAsLabelsAndOtherFormatsAreNamed) {
  for (const uint64_t rows : {0, 1}) {
    format_.max_bad_rows.rows = rows;
    EXPECT_THAT(
        Refusal(TextFile("label,x,w,c\n0,1,1,a\n0.25,1,1,a\n3,1,1,a\n")),
        AllOf(HasSubstr("task: regression"), HasSubstr("data.threshold")));
  }
  format_ = {};
  EXPECT_THAT(Refusal(TextFile("1 0:0:0.3651 2:1163:0.3651\n")),
              HasSubstr("libffm"));
  for (const char* line : {"1 |f a b:2", "-1 0.5 'tag|f a", "1 | 3:1", "| a"}) {
    EXPECT_THAT(Refusal(TextFile(line)), HasSubstr("Vowpal Wabbit")) << line;
  }
}

}  // namespace
}  // namespace paramo
