// One shard during a snapshot's cut.
#include <gmock/gmock.h>

#include <future>

#include "paramo/v1/snapshot.pb.h"
#include "server/service/run_on.h"
#include "server/snapshot/snapshot_agent.h"
#include "tests/unit/server/shard/shard_harness.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::ElementsAre;

constexpr SessionId kClient = 50;
constexpr SessionId kWorker = 100;
constexpr TableId kOtherTable = 7;

class UnaryCall final : public SideCall {
 public:
  void Send(Bytes, std::function<void(bool)>) override { FAIL(); }
  void WhenOver(std::function<void()>) override { FAIL(); }
  void Finish(const absl::Status& status, Bytes last) override {
    reply = std::move(last);
    done.set_value(status);
  }

  std::promise<absl::Status> done;
  Bytes reply;
};

class HoldTest : public testing::Test {
 protected:
  HoldTest() {
    h_.view().version = 9;
    h_.Join(0, kWorker);
    hold_.mutable_plan()->set_attempt(1);
    (*hold_.mutable_plan()->mutable_shards())[2] = 0;
    (*hold_.mutable_plan()->mutable_tables())[kTable] = false;
  }

  absl::StatusOr<std::string> Call(const std::string& name,
                                   const google::protobuf::Message& request) {
    const auto call = std::make_shared<UnaryCall>();
    for (const SideMethod& method : agent_.Service().methods) {
      if (method.name == name)
        method.handler(call, request.SerializeAsString());
    }
    PARAMO_RETURN_IF_ERROR(call->done.get_future().get());
    return *call->reply;
  }

  v1::HoldReply Hold() {
    v1::HoldReply reply;
    EXPECT_TRUE(reply.ParseFromString(Call("Hold", hold_).value()));
    return reply;
  }

  absl::Status Cut() {
    v1::CutRequest request;
    *request.mutable_plan() = hold_.plan();
    request.set_state_version(9);
    request.set_url(dir_.path());
    request.set_snapshot_id(hold_.plan().attempt());
    return Call("Cut", request).status();
  }

  void Cancel() {
    v1::AttemptId id;
    id.set_attempt(1);
    EXPECT_TRUE(Call("Cancel", id).ok());
  }

  wire::SectionHeader Header(SessionId session, SeqNo seq, uint32_t colour) {
    wire::SectionHeader header = h_.Header();
    header.session = session;
    header.session_epoch = 1;
    header.seq = seq;
    header.colour = colour;
    header.clock = seq - 1;
    header.flags = session == kWorker ? wire::kFlagEndOfClock : 0;
    return header;
  }

  auto Push(SessionId session, SeqNo seq, uint32_t colour = 0) {
    return h_.Push(Header(session, seq, colour), {key_}, {-1, -1, -1});
  }

  // Makes the request a hold of `table` alone.
  void Scope(uint64_t attempt, TableId table) {
    hold_.mutable_plan()->set_attempt(attempt);
    hold_.mutable_plan()->clear_tables();
    (*hold_.mutable_plan()->mutable_tables())[table] = false;
    hold_.mutable_scope()->Clear();
  }

  const Key key_ = KeysOf(2, 1)[0];
  ShardHarness h_{SyncKind::kBsp};
  TempDir dir_;
  FakeClock clock_;
  SnapshotAgent agent_{
      {.data_dir = dir_.path(),
       .shards = [this] { return std::vector<Shard*>(3, &h_.shard()); },
       .counters = &h_.counters(),
       .clock = &clock_}};
  v1::HoldRequest hold_;
};

TEST_F(HoldTest, AdmitsPushesUpToTheColourAcrossWraparound) {
  Hold();
  const auto first = Push(kClient, 1, 0xfffffffe);
  const auto second = Push(kClient, 2, 1);
  const auto third = Push(kClient, 3, 5);
  EXPECT_THAT(h_.Row(key_), Each(0));

  (*hold_.mutable_colours())[kClient] = 1;
  const v1::HoldReply report = Hold();
  EXPECT_EQ(report.state_version(), 9U);
  EXPECT_EQ(report.sessions().at(kClient).sections(), 2U);
  EXPECT_THAT(report.sessions().at(kClient).colours(), ElementsAre(1));
  EXPECT_FALSE(third->done());

  Cancel();
  EXPECT_THAT(h_.Row(key_), Each(3));
}

TEST_F(HoldTest, AcceptsContributionsAndClosesRoundsUpToTheLimit) {
  Hold();
  for (const SeqNo seq : {1, 2, 3}) EXPECT_TRUE(Push(kWorker, seq)->done());
  EXPECT_THAT(h_.Row(key_), Each(0));

  (*hold_.mutable_rounds())[1] = 2;
  const v1::HoldReply report = Hold();
  EXPECT_EQ(report.jobs().at(1).unapplied_round(), 2U);
  EXPECT_TRUE(report.sessions().empty());
  EXPECT_THAT(h_.Row(key_), Each(2));

  Cancel();
  EXPECT_THAT(h_.Row(key_), Each(3));
}

TEST_F(HoldTest, APullWaitsForTheHeldPushOfItsRequest) {
  Hold();
  const auto [push, pull] =
      h_.PushPull(Header(kClient, 1, 1), {key_}, {-1, -1, -1});
  EXPECT_FALSE(pull->done());
  Cancel();
  EXPECT_THAT(pull->rows_out, Each(1));
}

TEST_F(HoldTest, TheColourOfARefusedPushSurvivesReplayAndRestart) {
  EXPECT_EQ(h_.Push(Header(kClient, 1, 4), {}, {})->code(),
            absl::StatusCode::kInvalidArgument);
  h_.Kill();
  h_.Restart();
  const v1::HoldReply report = Hold();
  EXPECT_THAT(report.sessions().at(kClient).colours(), ElementsAre(4));
}

TEST_F(HoldTest, EndsWhenTheCoordinatorFallsSilent) {
  Hold();
  const auto push = Push(kClient, 1, 1);
  EXPECT_FALSE(push->done());
  clock_.Advance(absl::Seconds(1));
  EXPECT_TRUE(WaitUntil([&] {
    bool done = false;
    RunOn(h_.shard(), [&] { done = push->done(); });
    return done;
  }));
  EXPECT_TRUE(absl::IsAborted(Cut()));
}

TEST_F(HoldTest, ANewClusterStateAbortsTheCut) {
  Hold();
  ++h_.view().version;
  h_.Apply();
  EXPECT_TRUE(absl::IsAborted(Cut()));
}

TEST_F(HoldTest, ATableIsUntrackedBeforeItsFirstCut) {
  (*hold_.mutable_plan()->mutable_tables())[kTable] = true;
  const v1::HoldReply report = Hold();
  EXPECT_THAT(report.untracked_tables(), ElementsAre(kTable));
  EXPECT_TRUE(absl::IsAborted(Cut()));
}

TEST_F(HoldTest, ChangesAreKnownOnlySinceASnapshotOfThisProcess) {
  Hold();
  ASSERT_EQ(Cut(), absl::OkStatus());
  v1::CapturePlan& plan = *hold_.mutable_plan();
  plan.set_attempt(2);
  (*plan.mutable_tables())[kTable] = true;
  RunOn(h_.shard(),
        [&] { (*plan.mutable_shards())[2] = h_.shard().replica().applied(); });
  plan.set_parent_id(99);  // at the same lsn, but of a copy of the cluster
  const v1::HoldReply foreign = Hold();
  EXPECT_THAT(foreign.untracked_tables(), ElementsAre(kTable));
  EXPECT_TRUE(absl::IsAborted(Cut()));
  plan.set_parent_id(1);
  EXPECT_EQ(Hold().untracked_tables_size(), 0);
}

TEST_F(HoldTest, AMalformedPlanHoldsNothing) {
  (*hold_.mutable_plan()->mutable_shards())[77] = 0;
  EXPECT_TRUE(absl::IsAborted(Call("Hold", hold_).status()));
  hold_.mutable_plan()->set_attempt(0);
  EXPECT_TRUE(absl::IsInvalidArgument(Call("Hold", hold_).status()));
  EXPECT_TRUE(Push(kClient, 1)->done());
}

TEST_F(HoldTest, AHoldOfOtherTablesLetsPushesAndRoundsPass) {
  Scope(1, kOtherTable);
  Hold();
  EXPECT_TRUE(Push(kClient, 1, 1)->done());
  EXPECT_TRUE(Push(kWorker, 1)->done());
  EXPECT_THAT(h_.Row(key_), Each(2));
  const v1::HoldReply report = Hold();
  EXPECT_FALSE(report.sessions().at(kClient).involved());
  EXPECT_FALSE(report.jobs().at(1).involved());
}

TEST_F(HoldTest, AJobOutsideTheScopeCannotContributeToItsTables) {
  Scope(1, kTable);
  Hold();
  const auto contribution = Push(kWorker, 1);
  EXPECT_FALSE(contribution->done());
  Cancel();
  EXPECT_THAT(h_.Row(key_), Each(1));
}

TEST_F(HoldTest, AJobInTheScopeClosesNoRound) {
  Scope(1, kOtherTable);
  hold_.mutable_scope()->add_jobs(1);
  Hold();
  EXPECT_TRUE(Push(kWorker, 1)->done());
  EXPECT_THAT(h_.Row(key_), Each(0));
  Cancel();
  EXPECT_THAT(h_.Row(key_), Each(1));
}

TEST_F(HoldTest, WhoWroteATableSurvivesReplayAndRestart) {
  Push(kClient, 1, 1);
  Push(kWorker, 1);
  h_.Kill();
  h_.Restart();
  for (const TableId table : {kTable, kOtherTable}) {
    Scope(table, table);
    const v1::HoldReply report = Hold();
    EXPECT_EQ(report.sessions().at(kClient).involved(), table == kTable);
    EXPECT_EQ(report.jobs().at(1).involved(), table == kTable);
  }
}

TEST_F(HoldTest, HoldsOfDifferentTablesApplyTogether) {
  Scope(1, kTable);
  Hold();
  const auto push = Push(kClient, 1, 1);
  Scope(2, kOtherTable);
  (*hold_.mutable_colours())[kClient] = 1;
  EXPECT_TRUE(Hold().sessions().at(kClient).blocked());
  EXPECT_FALSE(push->done());
  Cancel();
  EXPECT_TRUE(push->done());
  const auto later = Push(kClient, 2, 2);
  EXPECT_FALSE(later->done());
  hold_.clear_colours();
  Hold();
  EXPECT_TRUE(later->done());
}

TEST_F(HoldTest, AHoldThatAnotherHasEndedDoesNotContinue) {
  for (const uint64_t attempt : {1, 2, 1}) {
    Scope(attempt, kTable);
    Hold();
  }
  Scope(2, kTable);
  hold_.mutable_scope()->set_continues(true);
  EXPECT_TRUE(absl::IsAborted(Call("Hold", hold_).status()));
}

TEST_F(HoldTest, AHoldWithAScopeCutsInALaterClusterState) {
  Scope(1, kTable);
  Hold();
  ++h_.view().version;
  h_.Apply();
  EXPECT_EQ(Cut(), absl::OkStatus());
}

TEST_F(HoldTest, ReportsAnIdleSessionOnlyIfItIsWanted) {
  Push(kClient, 1, 1);
  for (const absl::Duration now : {absl::Hours(0), absl::Hours(1)}) {
    h_.shard().Post([&] { h_.shard().AgeSessions(now); });
  }
  EXPECT_EQ(Hold().sessions().at(kClient).sections(), 1U);
  hold_.set_omit_idle_sessions(true);
  EXPECT_TRUE(Hold().sessions().empty());
  EXPECT_TRUE(Hold().omitted_sessions());
  hold_.add_wanted_sessions(kClient);
  EXPECT_EQ(Hold().sessions().at(kClient).sections(), 1U);
}

TEST(CpuShareTest, WritersShareAQuarterOfTheCpus) {
  CpuShare share(/*cpus=*/2);
  const absl::Duration used = absl::Milliseconds(1);
  // Half a CPU: 1 ms of work takes 2 ms, and a second thread's 2 ms more.
  EXPECT_EQ(share.Charge(used, absl::Seconds(1)), used);
  EXPECT_EQ(share.Charge(used, absl::Seconds(1)), 3 * used);
  EXPECT_EQ(share.Charge(used, absl::Seconds(2)), used);
}

}  // namespace
}  // namespace paramo
