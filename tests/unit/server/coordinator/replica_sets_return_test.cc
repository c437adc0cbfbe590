#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/unit/server/coordinator/replica_sets_testing.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

class ReplicaReturnTest : public ReplicaSetsTest {
 protected:
  using enum LossCause;

  // One shard, led by server 1, with 40 committed records, 30 of them synced.
  void Create(uint32_t replicas) {
    sets_ = std::make_unique<ReplicaSets>(Options(1, replicas, replicas));
    for (uint32_t server = 1; server <= replicas; ++server) Up(*sets_, server);
    sets_->evidence().NoteCommitted(0, set(), {set().history, 1, 40, 30});
  }
  const ReplicaSet& set() const { return sets_->sets()[0]; }
  void RestartPrimary() {
    sets_->OnNews(News(*sets_, ReplicaNews::Kind::kTakeAgain, 1), now_);
  }
  enum class Files { kUnproven, kFinal };
  void AnswerAfterRestart(uint32_t server, Lsn last,
                          Files files = Files::kUnproven) {
    ReplicaNews news = Answer(*sets_, server, 1, last);
    news.unconfirmed = true;
    news.has_final_files = files == Files::kFinal;
    sets_->OnNews(news, now_);
    sets_->Tick(now_);
  }
  void CrashBoth() {
    Create(2);
    for (const uint32_t server : {1, 2}) sets_->ServerDown(Life(server), now_);
  }
  // The server returns as another incarnation.
  void Return(uint32_t server, LossCause claimed, Lsn last,
              const std::set<ShardId>& damaged = {}) {
    sets_->evidence().NoteStart(server, {{Life(server).incarnation, claimed}});
    sets_->ServerUp({server, 99}, now_, damaged);
    sets_->evidence().NoteCopies(server, {{0, {{set().history}, 1, last}}},
                                 sets_->sets());
    sets_->Tick(now_);
  }
  // Server 1 is promoted, and restarts with only the earlier history's records.
  void RestartBase(LossCause claimed, Lsn committed) {
    CrashBoth();
    const HistoryId earlier = set().history;
    for (const uint32_t server : {1, 2}) Return(server, kUnsyncedWrites, 35);
    ASSERT_TRUE(sets_->PromoteUnsafely(0, 1, 7).ok());
    TakeCauses();
    ShardEvidence& evidence = sets_->evidence();
    if (committed > 0) {
      evidence.NoteCommitted(
          0, set(), {set().history, set().epoch, committed, committed});
    }
    evidence.NoteStart(1, {{99, claimed}});
    sets_->ServerUp({1, 100}, now_);
    evidence.NoteCopies(1, {{0, {{earlier}, 1, 35}}}, sets_->sets());
    sets_->Tick(now_);
  }
  void ReportConflict(uint32_t server) {
    ReplicaNews news = Answer(*sets_, server, 1, 50);
    news.kind = ReplicaNews::Kind::kConflict;
    news.committed = {set().history, 1, 50};
    sets_->OnNews(news, now_);
  }
  std::vector<LossCause> TakeCauses() {
    std::vector<LossCause> causes;
    for (const ShardLoss& loss : sets_->TakeLosses())
      causes.push_back(loss.cause);
    return causes;
  }

  std::vector<std::string> TakeVerdicts() {
    std::vector<std::string> lines;
    for (const auto& [key, shards] : sets_->TakeJudged()) {
      lines.push_back(std::to_string(key.first) + " " +
                      DescribeReturn(*key.second));
    }
    return lines;
  }

  std::unique_ptr<ReplicaSets> sets_;
};

TEST_F(ReplicaReturnTest, Rule3_18_AnOutdatedReplicaWaitsForABetterOne) {
  Create(2);
  RestartPrimary();
  sets_->ServerDown(Life(2), now_);
  AnswerAfterRestart(1, 39);
  sets_->Tick(now_ += absl::Hours(1));
  EXPECT_TRUE(sets_->Offline(0));
  EXPECT_THAT(set().outdated, ElementsAre(1));
  Up(*sets_, 2);
  AnswerAfterRestart(1, 39);
  AnswerAfterRestart(2, 40);
  EXPECT_THAT(set().in_sync, ElementsAre(Life(2)));
  EXPECT_THAT(set().outdated, IsEmpty());
  EXPECT_THAT(TakeCauses(), IsEmpty());
}

TEST_F(ReplicaReturnTest, TheCaseOfEachVerdictIsNamedOnce) {
  Create(2);
  RestartPrimary();
  sets_->ServerDown(Life(2), now_);
  AnswerAfterRestart(1, 39);
  EXPECT_THAT(TakeVerdicts(), ElementsAre("1 may not lead (case outdated)"));
  Up(*sets_, 2);
  AnswerAfterRestart(1, 39);
  EXPECT_THAT(TakeVerdicts(), IsEmpty());
  AnswerAfterRestart(2, 40, Files::kFinal);
  EXPECT_THAT(TakeVerdicts(),
              ::testing::Contains("2 may lead (case final_files)"));
  sets_->Tick(now_);
  EXPECT_THAT(TakeVerdicts(), IsEmpty());
  ReportConflict(1);
  EXPECT_THAT(TakeVerdicts(),
              ElementsAre("1 is kept until an operator chooses a copy "
                          "(case conflicting)"));
}

TEST_F(ReplicaReturnTest, Rule3_18_ARestartedReplicaWaitsForASlowPeer) {
  Create(2);
  RestartPrimary();
  AnswerAfterRestart(1, 40);
  sets_->Tick(now_ += absl::Seconds(2));
  sets_->OnNews(Answer(*sets_, 2, 1, 45), now_);
  EXPECT_EQ(set().primary, 2u);
  EXPECT_THAT(set().unchecked_takeovers, IsEmpty());
}

TEST_F(ReplicaReturnTest,
       Rule3_18_ASingleReplicaContinuesAndTheLossCountsOnce) {
  Create(1);
  RestartPrimary();
  AnswerAfterRestart(1, 20);
  EXPECT_EQ(set().primary, 1u);
  EXPECT_THAT(TakeCauses(), ElementsAre(kIncompleteCopy));
  sets_->evidence().NoteCommitted(0, set(), {set().history, 1, 40});  // late
  RestartPrimary();
  AnswerAfterRestart(1, 20);
  EXPECT_THAT(TakeCauses(), IsEmpty());
}

TEST_F(ReplicaReturnTest, Rule3_18_ASingleReplicaDoesNotUndoAnErasure) {
  Create(1);
  sets_->evidence().SetErased({{1, 45}});
  RestartPrimary();
  AnswerAfterRestart(1, 44);
  EXPECT_TRUE(sets_->Offline(0));
  EXPECT_TRUE(sets_->PromoteUnsafely(0, 1, 7).ok());
}

TEST_F(ReplicaReturnTest, Rule3_19_AConflictingCopyIsNoLearnerUntilAPromotion) {
  Create(2);
  RestartPrimary();
  sets_->ServerDown(Life(2), now_);
  AnswerAfterRestart(1, 40);
  EXPECT_TRUE(set().fencing);  // server 2 may be about to return
  sets_->Tick(now_ += absl::Minutes(1));
  EXPECT_THAT(set().unchecked_takeovers,
              ElementsAre(UncheckedTakeover{set().term, 40, 1, true}));
  Up(*sets_, 2);
  ReportConflict(2);
  sets_->Tick(now_ += absl::Hours(1));
  EXPECT_THAT(set().conflicting, ElementsAre(2));
  EXPECT_THAT(set().learners, IsEmpty());
  EXPECT_FALSE(sets_->PromoteUnsafely(0, 0, 7).ok());
  EXPECT_TRUE(sets_->PromoteUnsafely(0, 2, 7).ok());
  EXPECT_THAT(set().conflicting, IsEmpty());
  EXPECT_THAT(TakeCauses(), ElementsAre(kIncompleteCopy));
}

TEST_F(ReplicaReturnTest, Rule3_19_FinalFilesOfAnyRespondentProveATakeover) {
  Create(3);
  RestartPrimary();
  sets_->ServerDown(Life(3), now_);
  AnswerAfterRestart(1, 42);
  AnswerAfterRestart(2, 41, Files::kFinal);
  EXPECT_EQ(set().primary, 1u);
  EXPECT_THAT(set().unchecked_takeovers,
              ElementsAre(UncheckedTakeover{set().term, 42, 1, false}));
}

TEST_F(ReplicaReturnTest, Rule3_19_RestartsAloneKeepTheFirstTakeover) {
  Create(2);
  sets_->ServerDown(Life(2), now_);
  Epoch first_term = 0;
  for (int restarts = 0; restarts < 20; ++restarts) {
    RestartPrimary();
    AnswerAfterRestart(1, 40);
    sets_->Tick(now_ += absl::Minutes(1));
    if (restarts == 0) first_term = set().term;
  }
  ASSERT_EQ(set().unchecked_takeovers.size(), 8u);
  EXPECT_EQ(set().unchecked_takeovers[0].term, first_term);
}

TEST_F(ReplicaReturnTest, Rule3_19_AnObjectionBeforeAnyCommitDropsThePrimary) {
  Create(2);
  ASSERT_TRUE(sets_->Transfer(0, 2).ok());
  ReportConflict(1);
  EXPECT_THAT(set().in_sync, ElementsAre(Life(1)));
  EXPECT_THAT(set().conflicting, IsEmpty());
}

TEST_F(ReplicaReturnTest, Rule3_20_AShardReturnsOnceAllReplicasAreBack) {
  CrashBoth();
  const HistoryId history = set().history;
  Return(1, kCrash, 40);
  EXPECT_TRUE(sets_->Offline(0));
  Return(2, kUnsyncedWrites, 41);
  EXPECT_THAT(set().in_sync, ElementsAre(ServerLife{2, 99}));
  EXPECT_EQ(set().history, history);
  EXPECT_THAT(TakeCauses(), ElementsAre(kCrash));
}

TEST_F(ReplicaReturnTest, Rule3_20_NoShardWaitsForARetiredReplica) {
  CrashBoth();
  Return(1, kCrash, 40);
  EXPECT_TRUE(sets_->Offline(0));
  sets_->SetDrained(2, true);
  sets_->Tick(now_);
  EXPECT_THAT(set().in_sync, ElementsAre(ServerLife{1, 99}));
}

TEST_F(ReplicaReturnTest, Rule3_20_ABaseMayRestartBeforeItsFirstRecord) {
  RestartBase(kCrash, /*committed=*/0);
  EXPECT_THAT(set().in_sync, ElementsAre(ServerLife{1, 100}));
  EXPECT_EQ(set().base, (ServerLife{1, 100}));
  EXPECT_THAT(TakeCauses(), ElementsAre(kCrash));

  RestartBase(kUnsyncedWrites, /*committed=*/0);
  EXPECT_THAT(set().outdated, IsEmpty());
  EXPECT_EQ(sets_->ListRecoverable().size(), 1u);

  RestartBase(kCrash, /*committed=*/36);
  EXPECT_THAT(set().outdated, ElementsAre(1));
  EXPECT_TRUE(sets_->Offline(0));
}

TEST_F(ReplicaReturnTest, Rule3_20_OnlyAPowerLossIsOfferedForRecovery) {
  struct Case {
    LossCause claimed;
    Lsn last;
    Lsn erased;
    std::set<ShardId> damaged;
    LossCause recorded;
  };
  for (const Case& one : std::vector<Case>{
           {kUnsyncedWrites, 30, 30, {}, kUnsyncedWrites},
           {kUnsyncedWrites, 29, 0, {}, kIncompleteCopy},
           {kUnsyncedWrites, 31, 32, {}, kIncompleteCopy},
           {kCrash, 39, 0, {}, kIncompleteCopy},
           {kCrash, 40, 41, {}, kIncompleteCopy},
           {kCrash, 41, 0, {0}, kIncompleteCopy},
           {kIncompleteCopy, 42, 0, {}, kIncompleteCopy},
       }) {
    SCOPED_TRACE(one.last);
    CrashBoth();
    sets_->evidence().SetErased({{1, one.erased}});
    Return(1, one.claimed, one.last);
    Return(2, one.claimed, one.last, one.damaged);
    EXPECT_EQ(sets_->ListRecoverable().empty(),
              one.recorded == kIncompleteCopy);
    ASSERT_TRUE(sets_->PromoteUnsafely(0, 2, 7).ok());
    EXPECT_THAT(TakeCauses(), ElementsAre(one.recorded));
  }
}

}  // namespace
}  // namespace paramo
