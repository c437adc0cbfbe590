// The coordinator's decisions: where to cut and when to take a snapshot.
#include <gmock/gmock.h>

#include <cmath>

#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/groups/pause_requests.h"
#include "server/coordinator/snapshots/attempts.h"
#include "server/coordinator/snapshots/coverage.h"
#include "server/coordinator/snapshots/leveler.h"
#include "server/coordinator/snapshots/schedules.h"
#include "server/coordinator/snapshots/selection.h"

namespace paramo {
namespace {

using ::absl::Seconds;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::Pair;

v1::HoldReply SessionAt(uint32_t sections, uint32_t colour) {
  v1::HoldReply report;
  (*report.mutable_sessions())[7].set_sections(sections);
  (*report.mutable_sessions())[7].add_colours(colour);
  (*report.mutable_sessions())[7].set_involved(true);
  return report;
}

v1::HoldReply JobAt(WorkerClock open, WorkerClock unapplied) {
  v1::HoldReply report;
  (*report.mutable_jobs())[3].set_open_round(open);
  (*report.mutable_jobs())[3].set_unapplied_round(unapplied);
  return report;
}

CutLevel Assess(const v1::HoldReply& a, const v1::HoldReply& b) {
  return Leveler().Assess({a, b}, Seconds(0));
}

TEST(LevelerTest, AsksForTheRestOfAPartlyAppliedCall) {
  // Calls with one section for each of two shards have the colours 2, 4, 6.
  EXPECT_THAT(Assess(SessionAt(3, 6), SessionAt(1, 2)).colours,
              ElementsAre(Pair(7, 6)));
  EXPECT_TRUE(Assess(SessionAt(3, 6), SessionAt(3, 6)).consistent());
}

TEST(LevelerTest, ColoursWrapAround) {
  EXPECT_THAT(
      Assess(SessionAt(0x80000001, 2), SessionAt(0x7ffffffe, 0xfffffffc))
          .colours,
      ElementsAre(Pair(7, 2)));
  // One shard has been idle for three billion sections.
  EXPECT_TRUE(Assess(SessionAt(1, 1), SessionAt(3'000'000'000, 3'000'000'001))
                  .consistent());
}

TEST(LevelerTest, DoesNotWaitForAClientWithoutColours) {
  EXPECT_TRUE(Assess(SessionAt(3, 0), SessionAt(1, 0)).consistent());
}

TEST(LevelerTest, GivesUpOnASessionUntilItMovesAgain) {
  Leveler leveler;
  EXPECT_FALSE(leveler.Assess({SessionAt(1, 4)}, Seconds(0)).consistent());
  leveler.ExcuseDelay();
  EXPECT_FALSE(leveler.Assess({SessionAt(1, 4)}, Seconds(6)).consistent());
  EXPECT_FALSE(leveler.Assess({SessionAt(1, 4)}, Seconds(10)).consistent());
  EXPECT_THAT(leveler.Assess({SessionAt(1, 4)}, Seconds(11)).stalled,
              ElementsAre(7));
  leveler.ExcuseDelay();
  EXPECT_TRUE(leveler.Assess({SessionAt(1, 4)}, Seconds(11)).consistent());
  EXPECT_FALSE(leveler.Assess({SessionAt(2, 4)}, Seconds(12)).consistent());
}

TEST(LevelerTest, ADeadClientDelaysOnlyTheFirstAttempt) {
  StalledSessions shared;
  Leveler first(&shared);
  first.Assess({SessionAt(1, 4)}, Seconds(0));
  first.Assess({SessionAt(1, 4)}, Seconds(5));
  EXPECT_TRUE(
      Leveler(&shared).Assess({SessionAt(1, 4)}, Seconds(6)).consistent());
  EXPECT_FALSE(
      Leveler(&shared).Assess({SessionAt(2, 4)}, Seconds(7)).consistent());
}

TEST(LevelerTest, ASessionThatAnotherAttemptHoldsIsNotDead) {
  Leveler leveler;
  v1::HoldReply blocked = SessionAt(1, 4);
  blocked.mutable_sessions()->at(7).set_blocked(true);
  leveler.Assess({SessionAt(1, 4)}, Seconds(0));
  EXPECT_FALSE(leveler.Assess({blocked}, Seconds(6)).consistent());
  leveler.Postpone(Seconds(3));
  EXPECT_FALSE(leveler.Assess({SessionAt(1, 4)}, Seconds(13)).consistent());
  EXPECT_TRUE(leveler.Assess({SessionAt(1, 4)}, Seconds(14)).consistent());
}

TEST(LevelerTest, AScopeLeavesOutOtherSessionsAndJobs) {
  Leveler leveler;
  leveler.BeginHold(std::set<uint32_t>{4});
  v1::HoldReply other = SessionAt(1, 4);
  other.mutable_sessions()->at(7).set_involved(false);
  EXPECT_TRUE(leveler.Assess({other, JobAt(5, 5), JobAt(4, 4)}, Seconds(0))
                  .consistent());
}

TEST(LevelerTest, WithAScopeASessionNeedsToBeCompleteOncePerHold) {
  Leveler leveler;
  const auto is_level = [&](uint32_t sections, uint32_t colour, bool settled) {
    return leveler.Assess({SessionAt(sections, colour)}, Seconds(0), settled)
        .consistent();
  };
  leveler.BeginHold(std::set<uint32_t>());
  EXPECT_TRUE(is_level(2, 2, /*settled=*/false));
  EXPECT_FALSE(is_level(3, 4, /*settled=*/true));
  EXPECT_TRUE(is_level(4, 4, /*settled=*/true));
  EXPECT_TRUE(is_level(5, 6, /*settled=*/true));
  leveler.BeginHold(std::set<uint32_t>());
  EXPECT_FALSE(is_level(5, 6, /*settled=*/true));
}

TEST(AttemptsTest, OnlyAHoldOfTheSameTablesIsInTheWay) {
  Attempts attempts;
  Attempts::Entry a(attempts, 1);
  Attempts::Entry b(attempts, 2);
  Attempts::Entry all(attempts, 3);
  EXPECT_EQ(a.TryTakeTurn({"a", std::set<TableId>{1, 2}}), "");
  EXPECT_EQ(all.TryTakeTurn({"all", std::set<TableId>{1, 2, 3}}), "a");
  EXPECT_EQ(b.TryTakeTurn({"b", std::set<TableId>{2, 3}}), "a");
  EXPECT_EQ(b.TryTakeTurn({"b", std::set<TableId>{3}}), "");
  a.EndTurn();
  b.EndTurn();
  EXPECT_EQ(all.TryTakeTurn({"all", std::set<TableId>{1, 2, 3}}), "");
  EXPECT_EQ(b.TryTakeTurn({"b", std::set<TableId>{3}}), "all");
}

TEST(PauseRequestsTest, AGroupThatHasGoneOnIsAskedAgainByALaterCut) {
  PauseRequests requests;
  requests.Add("g", 1, /*is_pausing=*/false);
  requests.NotePause("g", 1);
  requests.Add("g", 2, /*is_pausing=*/true);
  requests.End(1);
  EXPECT_EQ(requests.IdOf("g"), 1U);
  requests.Add("g", 3, /*is_pausing=*/false);
  EXPECT_EQ(requests.IdOf("g"), 3U);
  requests.End(2);
  requests.End(3);
  EXPECT_EQ(requests.IdOf("g"), 0U);
}

// Tables 1 to 3, and jobs 1 to 3.
v1::ClusterState TwoModels() {
  v1::ClusterState state;
  state.add_shards()->set_term(1);
  for (const char* name : {"a.model", "b.model", "shared"}) {
    v1::Table& table = *state.add_tables();
    table.set_id(state.tables_size());
    table.mutable_spec()->set_name(name);
  }
  for (const char* name : {"a-job", "b-job", "other"}) {
    v1::JobState& job = *state.add_jobs();
    job.set_id(state.jobs_size());
    job.set_name(name);
  }
  return state;
}

TEST(CoverageTest, HoldsTheJobsThatMayTrainTheTables) {
  const auto held = [](WritesByJob writes) {
    return Coverage({}, TwoModels(), {1, 3}, std::move(writes)).held_jobs();
  };
  EXPECT_THAT(held({}), ElementsAre(1, 3));
  EXPECT_THAT(held({{3, {{2}, false}}}), ElementsAre(1));
  EXPECT_THAT(held({{3, {{2}, true}}}), ElementsAre(1, 3));
  EXPECT_THAT(held({{2, {{2, 3}, false}}}), ElementsAre(1, 2, 3));
}

TEST(CoverageTest, IgnoresChangesOfOtherModels) {
  v1::ClusterState state = TwoModels();
  const Coverage coverage({}, state, {1}, {});
  state.mutable_tables(1)->set_version(2);
  state.mutable_jobs(1)->add_members();
  state.mutable_shards(0)->set_epoch(5);
  EXPECT_TRUE(coverage.Matches(state));
  std::vector<v1::ClusterState> changed(3, state);
  changed[0].mutable_tables(0)->set_version(2);
  changed[1].mutable_jobs(0)->add_members();
  changed[2].mutable_shards(0)->set_term(5);
  for (const auto& one : changed) EXPECT_FALSE(coverage.Matches(one));
}

TEST(CoverageTest, MayIgnoreDroppedTablesAndUnselectedJobs) {
  v1::ClusterState state = TwoModels();
  const Coverage coverage({}, state, {1, 3}, {}, [](const std::string& job) {
    return job != "other";
  });
  state.mutable_jobs()->RemoveLast();
  EXPECT_TRUE(coverage.Matches(state));
  state.mutable_tables()->RemoveLast();
  EXPECT_FALSE(coverage.Matches(state));
  EXPECT_TRUE(coverage.Matches(state, Coverage::Drops::kIgnore));
}

TEST(SelectionTest, KeepsToKnownNamesAndModelsAfterThreeChanges) {
  Selection selection;
  for (int change = 0; change < 3; ++change) {
    selection.Follow({"team.ads.model", "rows"}, {"sweep"});
    EXPECT_TRUE(selection.HasTable("new") && selection.HasJob("new"));
    selection.NoteChange();
  }
  selection.Follow({"new"}, {"new"});
  EXPECT_FALSE(selection.HasTable("new") || selection.HasJob("new"));
  EXPECT_FALSE(selection.HasTable("team.other.model"));
  EXPECT_TRUE(selection.HasTable("rows") && selection.HasJob("sweep"));
  EXPECT_TRUE(selection.HasTable("team.ads.users.weight"));
  EXPECT_TRUE(selection.HasJob("team.ads-job"));
}

TEST(LevelerTest, WaitsOnlyForRoundsThatCanChangeRows) {
  EXPECT_THAT(Assess(JobAt(5, 5), JobAt(4, 4)).rounds, ElementsAre(Pair(3, 5)));
  const CutLevel deserted = Assess(JobAt(5, UINT64_MAX), JobAt(4, UINT64_MAX));
  EXPECT_TRUE(deserted.consistent());
  EXPECT_THAT(deserted.clocks, ElementsAre(Pair(3, 5)));
}

TEST(DalyIntervalTest, MatchesTheFormula) {
  // sqrt(2 * 10 * 6000) * (1 + 0.009623 + 0.000093) - 10
  EXPECT_NEAR(absl::ToDoubleSeconds(DalyInterval(Seconds(10), Seconds(6000))),
              339.8, 0.05);
  EXPECT_EQ(DalyInterval(Seconds(200), Seconds(100)), Seconds(100));
}

class SchedulesTest : public testing::Test {
 protected:
  SchedulesTest() {
    schedule_.set_name("auto");
    schedule_.set_url("/backups");
  }

  absl::Status Set() { return schedules_.Set(schedule_, now_, &status_); }

  // Ends a run now, and returns the seconds until the next one.
  double Finish(const Schedules::Run& run) {
    schedules_.Finish(status_, run, now_);
    status_ = *schedules_.FindDue("auto", absl::InfiniteFuture());
    return absl::ToDoubleSeconds(absl::FromUnixMillis(status_.next_unix_ms()) -
                                 now_);
  }

  Changes changes_;
  Schedules schedules_{changes_};
  v1::SnapshotSchedule schedule_;
  v1::ScheduleStatus status_;
  absl::Time now_ = absl::FromUnixSeconds(1'000'000);
};

TEST_F(SchedulesTest, AdaptsToTheMeasuredCostAndFailures) {
  schedule_.set_mtbf_seconds(10'000);
  ASSERT_TRUE(Set().ok());
  // The first two count once: (10,000 + 8,000) / (1 + 2) = 6,000 s.
  for (const int at : {100, 101, 500}) schedules_.NoteFailure(Seconds(at));
  now_ += Seconds(8000);
  EXPECT_NEAR(Finish({"a", Seconds(10), {}}), 339.8, 0.05);
  EXPECT_GT(Finish({"b", Seconds(50), {}}), 450);
  EXPECT_EQ(status_.cost_seconds(), 20);
}

TEST_F(SchedulesTest, RetriesAFailedSnapshotEarly) {
  schedule_.set_interval_seconds(3600);
  ASSERT_TRUE(Set().ok());
  EXPECT_NE(schedules_.FindDue("auto", now_), nullptr);
  EXPECT_EQ(Finish({"", Seconds(1), absl::UnavailableError("down")}), 60);
  EXPECT_EQ(status_.last_error(), "down");
  EXPECT_EQ(Finish({"a", Seconds(1), {}}), 3600);
  EXPECT_EQ(status_.last_error(), "");
  ASSERT_TRUE(Set().ok());  // identical, so it is not due again
  EXPECT_EQ(schedules_.FindDue("auto", now_ + Seconds(3599)), nullptr);
}

TEST_F(SchedulesTest, IsDueAfterTheDateHasGoneBack) {
  schedule_.set_interval_seconds(3600);
  ASSERT_TRUE(Set().ok());
  Finish({"a", Seconds(1), {}});
  EXPECT_EQ(schedules_.FindDue("auto", now_), nullptr);
  EXPECT_NE(schedules_.FindDue("auto", now_ - absl::Hours(24)), nullptr);
}

TEST_F(SchedulesTest, KeepsEventsForAWeekAndWarningsForOneRun) {
  ASSERT_TRUE(Set().ok());
  Finish({.snapshot = "a",
          .cost = Seconds(1),
          .status = {},
          .warnings = {"slow"},
          .events = {"lost"}});
  const std::string event = "1970-01-12T13:46:40Z lost";
  EXPECT_THAT(status_.last_warnings(), ElementsAre("slow", event));
  now_ += absl::Hours(167);
  Finish({"b", Seconds(1), {}});
  EXPECT_THAT(status_.last_warnings(), ElementsAre(event));
  now_ += absl::Hours(1);
  Finish({"c", Seconds(1), {}});
  EXPECT_THAT(status_.last_warnings(), ElementsAre());
}

TEST_F(SchedulesTest, ARunIsLateIfItStallsOrOutlastsTheInterval) {
  schedule_.set_interval_seconds(100);
  ASSERT_TRUE(Set().ok());
  const auto delay = [&](int age, int idle) {
    return DescribeDelay(status_, {.age = Seconds(age), .idle = Seconds(idle)});
  };
  EXPECT_EQ(delay(9000, 30), "");  // the first snapshot may take any time
  EXPECT_EQ(delay(1, 9000), "");   // the store had no work before
  EXPECT_THAT(delay(31, 31), HasSubstr("no progress for 31s"));
  Finish({"a", Seconds(10), {}});
  EXPECT_EQ(delay(160, 0), "");  // 30 + 100 + 3 x 10
  EXPECT_THAT(delay(161, 0), HasSubstr("overdue"));
}

TEST_F(SchedulesTest, ListsADelayAsAnErrorUntilTheRunEnds) {
  ASSERT_TRUE(Set().ok());
  const auto listed = [&] {
    v1::ListSchedulesReply reply;
    schedules_.FillList(&reply);
    return reply.schedules(0).last_error();
  };
  schedules_.SetDelays({{"auto", "late"}});
  EXPECT_EQ(listed(), "late");
  Finish({"", Seconds(1), absl::UnavailableError("down")});
  EXPECT_EQ(listed(), "down");
  schedules_.SetDelays({{"auto", "late"}});
  EXPECT_EQ(listed(), "late; the run before: down");
}

TEST_F(SchedulesTest, RejectsInvalidAndTooManySchedules) {
  for (const double seconds : {-1.0, 0.5, 1e9, double{NAN}}) {
    schedule_.set_interval_seconds(seconds);
    EXPECT_TRUE(absl::IsInvalidArgument(Set())) << seconds;
  }
  schedule_.set_interval_seconds(1);
  for (const char* url : {"", "relative", "ftp://host"}) {
    EXPECT_TRUE(absl::IsInvalidArgument(ValidateStoreUrl(url))) << url;
  }
  schedule_.set_name(std::string(101, 'a'));
  EXPECT_TRUE(absl::IsInvalidArgument(Set()));
  EXPECT_TRUE(changes_.empty());
  for (int i = 0; i <= 16; ++i) {
    schedule_.set_name(std::to_string(i));
    EXPECT_EQ(Set().ok(), i < 16);
  }
}

}  // namespace
}  // namespace paramo
