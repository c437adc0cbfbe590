// The example cache returns what was parsed, from fewer bytes than the text.
#include "worker/data/example_store.h"

#include <gtest/gtest.h>

#include <bit>
#include <cmath>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "tests/unit/worker/data/read_examples.h"
#include "tests/unit/worker/data/text_file.h"
#include "worker/data/cache/example_loader.h"
#include "worker/data/formats/text_examples.h"

namespace paramo {
namespace {

// Compares a batch of all rows with the parser's output, bit for bit. Returns
// the size of the cache over that of the text.
double CheckCache(const std::string& rows, ExampleFormat format) {
  std::string text;
  for (int i = 0; i < 1500; ++i) text += rows;
  const TextFile file(text);
  format.regression = true;
  format.scaling = Scaling::kLog;
  const auto blocks = ListDataBlocks(file.path(), format, UINT64_MAX).value();
  LabelSet labels(format);
  ExampleStore store("", format, std::make_shared<FeatureScaler>(format),
                     Threads(3));
  Batch batch;
  const auto list = [&](const ExampleDigest&, Label) {
    batch.indices.push_back(batch.size++);
    return absl::OkStatus();
  };
  EXPECT_EQ(ExampleLoader(format, labels, store, {"", blocks, 1})
                .Load(blocks[0], list),
            absl::OkStatus());
  EXPECT_EQ(store.Fill(batch.indices, batch), absl::OkStatus());
  size_t e = 0;
  const auto compare = [&](const Example& example, const Position& at) {
    const SparseFeatures& sparse = batch.sparse;
    bool same = batch.targets.at(e) == std::stof(std::string(example.label)) &&
                (format.weight.empty() || batch.weights[e] == example.weight);
    size_t i = sparse.offsets[e];
    for (auto [key, x, field] : example.features) {
      if (field < format.numeric_fields())
        x = std::copysign(std::log1p(std::abs(x)), x);
      same &= sparse.keys.at(i) == key && sparse.fields[i] == field &&
              std::bit_cast<int>(sparse.values[i]) == std::bit_cast<int>(x);
      ++i;
    }
    return same && i == sparse.offsets[++e] ? absl::OkStatus()
                                            : at.Error("differs");
  };
  EXPECT_EQ(ReadExamples(file.path(), format, OneByOne(compare)),
            absl::OkStatus());
  return 1.0 * store.bytes() / text.size();
}

TEST(ExampleStore, KeepsColumnsExactlyInLessRoomThanTheirText) {
  ExampleFormat format;
  format.columns = {"label", "w", "x", "y", "z", "a", "b", "c", "d", "list"};
  format.weight = "w";
  format.numeric = {"x", "y", "z"};
  format.categorical = {"a", "b", "c", "d"};
  format.multi_valued = {"list"};
  for (const char* rows :
       {"1,1,0,7,3,a,b,c,d,e|f|g\n", "0,1,,,,,,,,\n",
        "-2.5,0.25,255,256,-1,68fd1e64,1234567,NA,TRUE,a long item|another "
        "one\n",
        "1e30,0,-0,0.1,3276.8,1.0,1e+18,Café,\" x \",b|a|b\n",
        "3,2,16383,16384,32768,a,b,c,d,\n0,1,-32767,1e-40,999999999,,,,,"
        "NA\n"}) {
    EXPECT_LE(CheckCache(rows, format), 1) << rows;
  }
}

TEST(ExampleStore, KeepsLibsvmExactlyInLessRoomThanItsText) {
  EXPECT_LE(CheckCache("1 1:1 2:1 3:0.5 4:-1 5:1\n", {}), 1);
  EXPECT_LE(CheckCache("-1 18446744073709551615:0.123 0:-0\n1\n", {}), 1);
}

TEST(FeaturePacker, RefusesFieldsThatNoReaderReturns) {
  ExampleFormat format;
  format.numeric = {"x"};
  format.categorical = {"c"};
  const FeaturePacker packer(format);
  EXPECT_TRUE(packer.CanPack(std::vector<Feature>{{7, 1, 1}}));
  EXPECT_FALSE(packer.CanPack(std::vector<Feature>{{7, 1, 0}}));
  EXPECT_FALSE(packer.CanPack(std::vector<Feature>{{7, 1, 1}, {7, 1, 0}}));
  EXPECT_FALSE(packer.CanPack(std::vector<Feature>{{7, 1, 1}, {7, 1, 2}}));
}

TEST(RecordFile, FindsShortAndLongRecordsWhileTheFileGrows) {
  const auto record = [](uint64_t n) {
    const size_t length = n % 50 == 0 ? 32'700 + n / 50 : n % 300;
    return absl::StrCat(n, std::string(length, 'a' + n % 26));
  };
  RecordFile file(testing::TempDir());
  RecordFile::Records found;
  BitGen random(1);
  for (uint64_t n = 0; file.bytes() < 2 * RecordFile::kMemoryBytes; ++n) {
    ASSERT_EQ(file.Append(record(n)), absl::OkStatus());
    const uint64_t numbers[] = {random.Below(n + 1), n - (n > 0), n};
    ASSERT_EQ(file.Find(numbers, found), absl::OkStatus());
    for (size_t i = 0; i < std::size(numbers); ++i) {
      const std::string expected = record(numbers[i]);
      ASSERT_EQ(std::string(found.starts[i], expected.size()), expected);
    }
  }
  ASSERT_EQ(file.Find(std::vector<uint64_t>{7, 20'000, 3}, found),
            absl::OkStatus());
  EXPECT_TRUE(found.copies.empty());  // so no record took a system call
}

TEST(CacheForecast, RefusesOnlyByFilesLikeThoseThatWereRead) {
  const auto text = std::make_shared<TextExamples>(
      DataFile(), std::make_shared<ReportLimit>());
  const DataBlock packed = {.path = "a.gz", .bytes = 2'000'000, .text = text};
  const DataBlock huge = {
      .path = "b", .bytes = uint64_t{1} << 62, .text = text};
  CacheForecast mixed(testing::TempDir(), std::vector<DataBlock>{packed, huge},
                      /*shares=*/1);
  EXPECT_EQ(mixed.CheckRoom(1e6, 20'000'000), absl::OkStatus());
  CacheForecast plain(testing::TempDir(), std::vector<DataBlock>{huge, packed},
                      /*shares=*/1);
  EXPECT_EQ(plain.CheckRoom(1e3, 1000), absl::OkStatus());  // still in memory
  EXPECT_TRUE(absl::IsResourceExhausted(plain.CheckRoom(20e6, 20'000'000)));
}

TEST(CacheForecast, WarnsOnceIfAShareWillNotFit) {
  const DataBlock block = {.path = "huge", .bytes = 4'000'000'000'000'000'000};
  CacheForecast forecast(testing::TempDir(), std::vector<DataBlock>{block},
                         /*shares=*/4);
  testing::internal::CaptureStderr();
  forecast.Observe(10, 1000);
  forecast.Observe(40e6, 20'000'000);
  forecast.Observe(80e6, 40'000'000);
  const std::string log = testing::internal::GetCapturedStderr();
  EXPECT_NE(log.find("each share need about 500000000.0 GB"), log.npos) << log;
  EXPECT_NE(log.find("--cache-dir"), log.npos);
  EXPECT_EQ(log.find("need"), log.rfind("need"));
}

}  // namespace
}  // namespace paramo
