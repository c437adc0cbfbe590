// The encodings of pages and of run lists.
#include "common/store/pages/page.h"

#include "common/store/runs/run.h"
#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

std::string BuildPage(const std::vector<std::string>& records) {
  PageBuilder builder;
  for (const std::string& record : records) builder.Add(record);
  return std::string(builder.Finish());
}

bool IsMalformedPage(const std::string& bytes) {
  return absl::IsDataLoss(PageView::Parse(bytes).status());
}

std::string WithWord(std::string bytes, size_t offset, uint32_t word) {
  std::memcpy(bytes.data() + offset, &word, sizeof(word));
  return bytes;
}

TEST(Page, FindsRecordsOfDifferentSizes) {
  const std::vector<std::string> records = {
      MakeRecord(1, 1, 32), TombstoneOf(255, 2), MakeRecord(256, 3, 5000),
      MakeRecord(~Key{0}, 4)};
  const std::string bytes = BuildPage(records);
  const PageView page = PageView::Parse(bytes).value();
  ASSERT_EQ(page.size(), records.size());
  for (size_t i = 0; i < records.size(); ++i) {
    EXPECT_EQ(page[i], records[i]);
    EXPECT_EQ(page.Find(RecordKey(records[i])), records[i]);
  }
  EXPECT_EQ(page.LowerBound(0), 0U);
  EXPECT_EQ(page.LowerBound(2), 1U);
  EXPECT_EQ(page.LowerBound(257), 3U);
  for (const Key key : {0, 2, 257}) EXPECT_EQ(page.Find(key), std::nullopt);
  EXPECT_EQ(PageView().Find(1), std::nullopt);
}

TEST(Page, BuilderPredictsItsSizeAfterReuse) {
  PageBuilder builder;
  builder.Add(MakeRecord(9, 1));
  builder.Finish();
  builder.Clear();
  EXPECT_TRUE(builder.empty());
  builder.Add(MakeRecord(1, 1, 32));
  EXPECT_EQ(builder.SizeWith(40), 84U);  // 32 + 40, two offsets and the count
  builder.Add(MakeRecord(2, 1, 40));
  EXPECT_EQ(builder.Finish().size(), 84U);
}

TEST(Page, RejectsBadOrderAndShortRecords) {
  EXPECT_TRUE(IsMalformedPage(BuildPage({})));
  EXPECT_TRUE(IsMalformedPage(BuildPage({MakeRecord(2, 1), MakeRecord(1, 1)})));
  EXPECT_TRUE(IsMalformedPage(BuildPage({MakeRecord(1, 1), MakeRecord(1, 2)})));
  EXPECT_TRUE(IsMalformedPage(BuildPage({MakeRecord(1, 1, 24)})));
}

TEST(Page, RejectsBadTrailersAndTruncation) {
  const std::string good =
      BuildPage({MakeRecord(1, 1, 32), MakeRecord(2, 1, 32)});
  // The two offsets are at 64 and 68, and the count at 72.
  for (const size_t offset : {64, 68, 72}) {
    for (const uint32_t word : {0U, 3U, 65U, 1U << 30, ~0U}) {
      EXPECT_TRUE(IsMalformedPage(WithWord(good, offset, word)))
          << word << " at " << offset;
    }
  }
  for (size_t size = 0; size < good.size(); ++size) {
    EXPECT_TRUE(IsMalformedPage(good.substr(0, size))) << size;
  }
}

RunSet SetOfExtents(const std::vector<RunExtent>& extents) {
  RunSet set;
  set.newest_lsn = 77;
  for (const RunExtent& extent : extents) {
    set.runs.emplace_back().extent = extent;
  }
  return set;
}

TEST(RunList, DecodesWhatWasEncoded) {
  const RunSet set = SetOfExtents({{1, 0, 3, 40, 10880}, {9, 5, 1, 1, 16}});
  const RunSet decoded = DecodeRunSet(EncodeRunSet(set)).value();
  EXPECT_EQ(decoded.newest_lsn, 77U);
  ASSERT_EQ(decoded.runs.size(), 2U);
  EXPECT_EQ(decoded.runs[0].extent, set.runs[0].extent);
  EXPECT_EQ(decoded.runs[1].extent, set.runs[1].extent);
}

TEST(RunList, RejectsMalformedLists) {
  const std::string good = EncodeRunSet(SetOfExtents({{1, 0, 3, 40, 10880}}));
  for (const std::string& bytes : {
           std::string(),
           good.substr(0, good.size() - 1),
           good + "x",
           WithWord(good, 0, 2),     // another format
           WithWord(good, 4, ~0U),   // too many runs
           WithWord(good, 24, ~0U),  // page numbers overflow
           WithWord(good, 28, 0),    // no pages
           WithWord(good, 32, 2),    // fewer records than pages
           WithWord(good, 40, 100),  // too few bytes for the records
       }) {
    EXPECT_TRUE(absl::IsDataLoss(DecodeRunSet(bytes).status()));
  }
}

}  // namespace
}  // namespace paramo
