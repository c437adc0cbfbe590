#include "worker/data/shares/shared_data.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <map>
#include <numeric>

#include "absl/strings/str_cat.h"
#include "absl/types/span.h"
#include "common/base/random.h"
#include "tests/unit/worker/data/text_file.h"
#include "worker/data/shares/batch_plan.h"
#include "worker/data/shares/block_order.h"

namespace paramo {
namespace {

using ::testing::HasSubstr;

constexpr int kRows = 20'000;
constexpr char kHeader[] = "label,x,w,id,note\n";

// Sorted by label and by x.
std::string Rows(int begin, int end,
                 const std::string& note = std::string(100, 'n')) {
  std::string text = kHeader;
  for (int i = begin; i < end; ++i) {
    absl::StrAppend(&text, i >= kRows / 2 ? "yes," : "no,", i, ",", i % 3, ",u",
                    i, ",", note, "\n");
  }
  return text;
}

ExampleFormat Format() {
  ExampleFormat format;
  format.numeric = {"x"};
  format.categorical = {"id"};
  format.weight = "w";
  format.stated.quote = true;
  format.reading_version = kReadingVersion;
  format.scaling = Scaling::kStandard;
  return format;
}

absl::StatusOr<LabelledData> Survey(const DataPaths& paths, size_t workers,
                                    const SurveyExchange& exchange) {
  auto layout = DivideIntoShares(paths, Format(), workers);
  return std::make_shared<SharedData>(layout.value().value(), paths, Format())
      ->Survey(exchange);
}

// Maps each example's id to its label, weight and scaled x.
std::map<uint64_t, std::vector<float>> Contents(const Dataset& data) {
  std::map<uint64_t, std::vector<float>> contents;
  const absl::Status status = ForEachBatch(data, [&](const Batch& batch) {
    for (size_t e = 0; e < batch.size; ++e) {
      contents[batch.sparse.keys[2 * e + 1]] = {
          static_cast<float>(batch.labels[e]), batch.weights[e],
          batch.sparse.values[2 * e]};
    }
    return absl::OkStatus();
  });
  EXPECT_EQ(status, absl::OkStatus());
  EXPECT_EQ(contents.size(), data.examples());
  return contents;
}

void ExpectSame(const Dataset& actual, const Dataset& expected) {
  auto contents = Contents(actual);
  ASSERT_EQ(actual.examples(), expected.examples());
  for (const auto& [key, values] : Contents(expected)) {
    ASSERT_THAT(contents[key],
                testing::Pointwise(testing::FloatNear(1e-5), values));
  }
}

// Returns the number of shares.
size_t ExpectAsWhole(const DataPaths& paths, size_t workers) {
  const auto whole = LoadLabelledData(paths, Format()).value();
  const auto shared = Survey(paths, workers, LocalExchange(workers)).value();
  ExpectSame(*shared.train, *whole.train);
  ExpectSame(*shared.held_out, *whole.held_out);
  EXPECT_EQ(shared.labels.positive, "yes");
  EXPECT_EQ(shared.labels.negative, "no");
  EXPECT_NEAR(shared.train_labels.mean, whole.train_labels.mean, 1e-9);
  return shared.train->shares();
}

TEST(SharedData, HasTheExamplesSplitAndScalingOfTheWholeData) {
  const TextFile file(Rows(0, 9000) + Rows(11'000, kRows));
  const TextFile test(Rows(9000, 11'000));
  EXPECT_EQ(ExpectAsWhole({file.path(), "", testing::TempDir()}, 2), 2u);
  EXPECT_EQ(ExpectAsWhole({file.path(), test.path(), testing::TempDir()}, 5),
            5u);
}

TEST(SharedData, ReadsWholeFilesIfQuotedLinesLookLikeRows) {
  std::string note = "\"";
  for (int i = 0; i < 40; ++i) note += "\nno,1,1,u,n";
  const TextFile file(Rows(8000, 12'000, note + "\""));
  EXPECT_EQ(ExpectAsWhole({file.path(), "", testing::TempDir()}, 3), 1u);
}

TEST(SharedData, FilesOfOneLabelEachAreMixed) {
  for (const int files : {2, 100}) {
    const std::string folder = TextFile("").path() + ".folder";
    std::filesystem::create_directory(folder);
    for (int i = 0; i < files; ++i) {
      const int first = i % 2 * kRows / 2 + i / 2 * kRows / files;
      std::ofstream(absl::StrCat(folder, "/", 1000 + i))
          << Rows(first, first + kRows / files);
    }
    EXPECT_EQ(ExpectAsWhole({folder, "", testing::TempDir()}, 2), 2u);
    std::filesystem::remove_all(folder);
  }
}

TEST(SharedData, TheSurveyHasNoTextOfABadCell) {
  const TextFile file(Rows(0, kRows) + "no,secret,1,u,n\nno,secret,1,u,n\n");
  const DataPaths paths = {file.path(), "", testing::TempDir()};
  std::string published;
  SurveyExchange exchange = LocalExchange(2);
  exchange.gather = [&](SurveyTopic topic, const auto& compute) {
    auto records = LocalExchange(2).gather(topic, compute);
    for (const std::string& record : records.value()) published += record;
    return records;
  };
  for (const uint64_t limit : {0, 1, 2}) {
    ExampleFormat format = Format();
    format.max_bad_rows.rows = limit;
    const auto shares = std::make_shared<SharedData>(
        DivideIntoShares(paths, format, 2).value().value(), paths, format);
    published.clear();
    const std::string error(shares->Survey(exchange).status().message());
    EXPECT_EQ(error.find("`secret`") != std::string::npos, limit < 2) << error;
    EXPECT_NE(published.find("`...` in column `x`"), std::string::npos);
    EXPECT_EQ(published.find("secret"), std::string::npos);
  }
}

TEST(SharedData, SmallDataHasNoShares) {
  const TextFile file(Rows(0, 100));
  EXPECT_FALSE(DivideIntoShares({file.path(), "", ""}, Format(), 2).value());
}

TEST(SharedData, TwoCompressedFilesOfOneLabelEachAreReadByAll) {
  const TextFile files[] = {TextFile(""), TextFile("")};
  for (int first = 0; const TextFile& file : files) {
    gzFile packed = gzopen(file.path().c_str(), "wb0");  // keeps the size
    gzputs(packed, Rows(first, first + kRows / 2).c_str());
    gzclose(packed);
    first += kRows / 2;
  }
  const DataPaths paths = {files[0].path() + "\n" + files[1].path(), "",
                           testing::TempDir()};
  EXPECT_FALSE(DivideIntoShares(paths, Format(), 4).value());
  EXPECT_EQ(ExpectAsWhole(paths, 2), 1u);
}

TEST(SharedData, AFileThatChangedAfterTheSurveyIsNamed) {
  std::string text = Rows(0, kRows);
  const TextFile file(text);
  const DataPaths paths = {file.path(), "", testing::TempDir()};
  std::map<SurveyTopic, std::vector<std::string>> records;
  SurveyExchange exchange = LocalExchange(2);
  exchange.gather = [&](SurveyTopic topic, const auto& compute) {
    if (!records.contains(topic)) {
      records[topic] = LocalExchange(2).gather(topic, compute).value();
    }
    return records[topic];
  };
  ASSERT_TRUE(Survey(paths, 2, exchange).ok());
  text[text.find("u12345")] = 'v';
  std::ofstream(file.path()) << text;
  const auto data = Survey(paths, 2, exchange).value();
  EXPECT_THAT(std::string(LabelsOf(*data.train).status().message()),
              HasSubstr(file.path() + " differs from the file that the job"));
}

// Surveys three shares. The first two claim `extra` more examples than they
// have.
absl::StatusOr<LabelledData> SurveyWithExtra(const DataPaths& paths,
                                             uint64_t extra) {
  SurveyExchange exchange = LocalExchange(3);
  std::map<SurveyTopic, std::vector<std::string>> records;
  exchange.gather = [&](SurveyTopic topic, const auto& compute) {
    return records[topic] = LocalExchange(3).gather(topic, compute).value();
  };
  EXPECT_TRUE(Survey(paths, 3, exchange).ok());
  for (const size_t share : {0, 1}) {
    auto counts = DecodeCounts(records[SurveyTopic::kCounts][share]).value();
    counts.blocks.front().examples += extra;
    records[SurveyTopic::kCounts][share] = EncodeRecord(counts);
    auto summary = DecodeSummary(records[SurveyTopic::kSummary][share]).value();
    summary.train.examples += extra;
    summary.train.positives += extra / 2;
    records[SurveyTopic::kSummary][share] = EncodeRecord(summary);
  }
  exchange.gather = [&](SurveyTopic topic, const auto&) {
    return records[topic];
  };
  return Survey(paths, 3, exchange);
}

TEST(SharedData, OnlyAShareIsLimitedTo32BitsOfExamples) {
  const TextFile file(Rows(0, kRows));
  const TextFile test(Rows(9900, 10'100));
  const DataPaths paths = {file.path(), test.path(), testing::TempDir()};
  const auto last_keys = [&](uint64_t extra) {
    const auto data = SurveyWithExtra(paths, extra).value();
    EXPECT_EQ(data.train->examples(), kRows + 2 * extra);
    Batch batch;
    batch.indices = {data.train->examples() - 1, data.train->examples() - 999};
    EXPECT_EQ(data.train->Fill(batch), absl::OkStatus());
    return batch.sparse.keys;
  };
  EXPECT_EQ(last_keys(3'000'000'000), last_keys(0));
  EXPECT_THAT(SurveyWithExtra(paths, UINT32_MAX).status().ToString(),
              HasSubstr("share of the data is limited to 4,294,967,295"));
}

class Indices final : public Dataset {
 public:
  Indices(size_t examples, size_t shares)
      : examples_(examples), shares_(shares) {}
  size_t examples() const override { return examples_; }
  size_t features() const override { return 0; }
  size_t classes() const override { return 1; }
  size_t shares() const override { return shares_; }
  absl::Status Read(absl::Span<const uint32_t>, absl::Span<float>,
                    absl::Span<int32_t>) const override {
    return absl::OkStatus();
  }

 private:
  const size_t examples_;
  const size_t shares_;
};

TEST(BlockOrder, EveryEpochHasEachExampleOnceAndLanesKeepTheirShares) {
  for (uint64_t seed = 0; seed < 300; ++seed) {
    SCOPED_TRACE(seed);
    BitGen random(seed);
    const Indices data(1 + random.Below(3000), 2 + random.Below(6));
    const BatchPlan plan = {
        seed, data.examples(),   1 + random.Below(40), 1 + random.Below(4),
        3,    Partition::kBlocks};
    const double slack =
        data.shares() * plan.batch_examples * plan.batches_per_data_shard;
    const double share = 1.0 * data.examples() / data.shares();
    BatchReader reader(data, plan);
    std::vector<uint64_t> visits(data.examples());
    Batch batch;
    for (uint64_t shard = 0; shard < plan.data_shards(); ++shard) {
      for (uint32_t b = 0; b < plan.BatchesIn(shard); ++b) {
        ASSERT_TRUE(reader.Read({shard, b}, batch).ok());
        for (const uint32_t index : batch.indices) {
          ASSERT_EQ(visits.at(index)++, plan.EpochOf(shard));
          ASSERT_NEAR(index, (shard % data.shares() + 0.5) * share,
                      share / 2 + slack);
        }
      }
    }
    ASSERT_THAT(visits, testing::Each(3));
  }
}

TEST(BlockOrder, ALaneMayLieBeyond32Bits) {
  const Indices data(9'000'000'000, 3);
  const BatchPlan plan = {1, data.examples(), 1000, 10, 1, Partition::kBlocks};
  Batch batch;
  ASSERT_TRUE(BatchReader(data, plan).Read({2, 0}, batch).ok());
  EXPECT_GE(std::ranges::min(batch.indices), 6'000'000'000u);
  EXPECT_LT(std::ranges::max(batch.indices), data.examples());
}

// An index stands for a label, time or user that the file is sorted by.
TEST(BlockOrder, EveryStretchSamplesAllOfSortedData) {
  constexpr uint64_t kExamples = 2 * kWindowExamples + 12'345;
  constexpr uint64_t kStretch = 10'000;
  const BlockOrder order(/*seed=*/7, kExamples);
  std::vector<bool> seen(kExamples);
  std::vector<int> tenths(10);
  for (uint64_t at = 0; at < kExamples; ++at) {
    const uint64_t index = order.At(at);
    ASSERT_FALSE(seen.at(index));
    seen[index] = true;
    ++tenths[index * 10 / kExamples];
    if ((at + 1) % kStretch != 0) continue;
    for (int& count : tenths) ASSERT_NEAR(std::exchange(count, 0), 1000, 200);
  }
}

// Unfinished jobs depend on it.
TEST(BlockOrder, IsFixedForEver) {
  const BlockOrder order(/*seed=*/1, 5'000'000);
  EXPECT_THAT((std::vector{order.At(0), order.At(1), order.At(4'999'999)}),
              testing::ElementsAre(2329078, 934448, 823178));
}

}  // namespace
}  // namespace paramo
