#include "common/health/troubles.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/health/trouble_monitor.h"
#include "paramo/v1/admin.pb.h"

namespace paramo::health {
namespace {

using ::testing::ElementsAre;
using ::testing::EndsWith;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

constexpr absl::Duration kPatience = absl::Seconds(5);
constexpr absl::Duration kMoment = absl::Milliseconds(1);
constexpr Work kPush = {Activity::kPush, 1, 7};

class TroublesTest : public ::testing::Test {
 protected:
  std::vector<std::string> Report() {
    std::vector<std::string> lines;
    for (const Trouble& trouble : troubles_.Update()) {
      lines.push_back(absl::StrCat(trouble.activity, ": ", trouble.cause));
    }
    return lines;
  }

  FakeClock clock_;
  Troubles troubles_{clock_};
};

TEST_F(TroublesTest, FailuresMustSpanTheirPatience) {
  troubles_.NoteFailure(kPush, "first", kPatience);
  clock_.Advance(kPatience - kMoment);
  troubles_.NoteFailure(kPush, "second", kPatience);
  clock_.Advance(kMoment);
  EXPECT_THAT(Report(), IsEmpty());
  troubles_.NoteFailure(kPush, "third", kPatience);
  ASSERT_THAT(Report(), ElementsAre("push: third"));
  const Trouble trouble = troubles_.Update().front();
  EXPECT_EQ(trouble.duration, kPatience);
  EXPECT_EQ(trouble.count, 3);
  EXPECT_TRUE(trouble.affects_clients);
}

TEST_F(TroublesTest, ASuccessRestartsThePatience) {
  for (int i = 0; i < 3; ++i) {
    troubles_.NoteFailure(kPush, "busy", kPatience);
    EXPECT_THAT(Report(), IsEmpty());
    troubles_.NoteSuccess(kPush);
    clock_.Advance(kPatience);
  }
}

TEST_F(TroublesTest, OnlyTheSameWorkEndsATrouble) {
  troubles_.NoteFailure(kPush, "lost", {});
  troubles_.NoteSuccess({Activity::kPull, 1, 7});
  troubles_.NoteSuccess({Activity::kPush, 2, 7});
  // Enough ids that some share its hash bucket.
  for (uint64_t id = 8; id < 10000; ++id) {
    troubles_.NoteSuccess({Activity::kPush, 1, id});
  }
  EXPECT_THAT(Report(), ElementsAre("push: lost"));
  troubles_.NoteSuccess(kPush);
  EXPECT_THAT(Report(), IsEmpty());
}

TEST_F(TroublesTest, ATroubleLingersAfterItsLastFailure) {
  troubles_.NoteFailure(kPush, "lost", {});
  clock_.Advance(Troubles::kLinger - kMoment);
  EXPECT_THAT(Report(), ElementsAre("push: lost"));
  clock_.Advance(kMoment);
  EXPECT_THAT(Report(), IsEmpty());
}

TEST_F(TroublesTest, EachActivityReportsItsLatestCause) {
  troubles_.NoteFailure({Activity::kPush, 2}, "older", {});
  clock_.Advance(kMoment);
  troubles_.NoteFailure({Activity::kPush, 1}, "newer", {});
  troubles_.NoteFailure({Activity::kMerge}, "disk", {});
  ASSERT_THAT(Report(), ElementsAre("push: newer", "merge: disk"));
  EXPECT_FALSE(troubles_.Update().back().affects_clients);
  troubles_.Forget([](const Work& work) { return work.shard == 1; });
  EXPECT_THAT(Report(), ElementsAre("push: older", "merge: disk"));
}

TEST_F(TroublesTest, AFullRecordStillTakesFinalFailures) {
  for (uint64_t id = 0; id < Troubles::kWorkMax; ++id) {
    troubles_.NoteFailure({Activity::kPull, 0, id}, "busy", kPatience);
  }
  troubles_.NoteFailure(kPush, "busy", kPatience);
  clock_.Advance(kPatience);
  troubles_.NoteFailure(kPush, "busy", kPatience);
  EXPECT_THAT(Report(), IsEmpty());
  troubles_.NoteFailure(kPush, "lost", {});
  EXPECT_THAT(Report(), ElementsAre("push: lost"));
}

TEST_F(TroublesTest, IsLoggedOnceWhenItStartsAndOnceWhenItEnds) {
  ::testing::internal::CaptureStderr();
  for (uint32_t shard = 0; shard < 3; ++shard) {
    troubles_.NoteFailure({Activity::kPush, shard}, "lost", {});
    troubles_.Update();
  }
  clock_.Advance(Troubles::kLinger);
  troubles_.Update();
  troubles_.Update();
  const std::vector<std::string> lines = absl::StrSplit(
      ::testing::internal::GetCapturedStderr(), '\n', absl::SkipEmpty());
  EXPECT_THAT(lines,
              ElementsAre(EndsWith("'push': lost"), EndsWith("has ended")));
}

TEST_F(TroublesTest, MetricsAndStatsReportIt) {
  MetricsRegistry metrics;
  const TroubleMonitor monitor(troubles_, metrics, [] {});
  troubles_.NoteFailure({Activity::kCopy}, "cut \xc3", {});
  const std::string page = metrics.PrometheusText();
  EXPECT_THAT(page, HasSubstr(R"(paramo_work_stalled{activity="copy"} 1)"));
  EXPECT_THAT(page, HasSubstr(R"(paramo_requests_failing{activity="push"} 0)"));
  v1::StatsReply stats;
  AddTroubles(troubles_.Update(), stats);
  ASSERT_TRUE(stats.ParseFromString(stats.SerializeAsString()));
  EXPECT_EQ(ProcessFromStats(Process::kServer, "s", stats).troubles.at(0).cause,
            "cut ?");
}

}  // namespace
}  // namespace paramo::health
