// Which requests count as troubles, with a real data service and real shards.
#include "server/service/requests/request_health.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstring>
#include <memory>
#include <string>
#include <vector>

#include "common/base/limits.h"
#include "server/service/watched_service.h"
#include "tests/unit/server/service/served_shards.h"
#include "tests/unit/server/shard/instant_port.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::StartsWith;

constexpr SessionId kWorker = 500;  // one of two in a BSP job
constexpr size_t kHeldBytesMax = 1 << 14;

struct LastReply : ReplySink {
  void Reply(Message message) override {
    std::string bytes;
    for (const Buffer& buffer : message) {
      bytes.append(reinterpret_cast<const char*>(buffer.data()), buffer.size());
    }
    const wire::ReplyView reply = *wire::ParseReply(Rope::FromString(bytes));
    const auto& sections = reply.push.empty() ? reply.pull : reply.push;
    reason = wire::ReasonName(static_cast<wire::Reason>(
        sections.empty() ? reply.reason : sections[0].header.reason));
  }
  void Fail(const absl::Status& status) override { FAIL() << status; }
  bool cancelled() const override { return false; }
  std::string peer() const override { return "test"; }

  std::string reason = "no reply";
};

class RequestHealthTest : public ::testing::Test,
                          protected ServedShards<InstantPort> {
 protected:
  RequestHealthTest() : ServedShards(kHeldBytesMax) {
    v1::TableSpec spec;
    spec.set_name("t");
    spec.set_dim(1);
    spec.mutable_rule()->set_name("sgd");
    auto view = std::make_shared<ClusterView>(*MakeView(1, spec));
    JobView& job = view->jobs.emplace_back();
    job.id = 1;
    job.name = "job";
    job.sync.kind = SyncKind::kBsp;
    job.members = {{0, kWorker, 1, 0, false, 0},
                   {1, kWorker + 1, 1, 0, false, 0}};
    service_.SetHealth(health_);
    Serve(view);
  }

  static wire::SectionHeader Header() {
    return {.epoch = 1, .history = 7, .table = 1, .table_version = 1};
  }
  static wire::SectionHeader WorkerAt(uint64_t clock) {
    wire::SectionHeader header = Header();
    header.session = kWorker;
    header.session_epoch = 1;
    header.clock = clock;
    return header;
  }

  // Both return the reason of the latest reply.
  std::string Push(size_t keys, const wire::SectionHeader& header = Header()) {
    return Send(keys, header, /*is_pull=*/false);
  }
  std::string Pull(const wire::SectionHeader& header) {
    return Send(1, header, /*is_pull=*/true);
  }

  std::vector<std::string> After(absl::Duration time) {
    health_.Sample();
    clock_.Advance(time);
    health_.Sample();
    std::vector<std::string> lines;
    for (const health::Trouble& trouble : troubles_.Update()) {
      lines.push_back(trouble.activity + ": " + trouble.cause);
    }
    return lines;
  }

  health::Troubles troubles_{clock_};
  RequestHealth health_{troubles_, clock_, counters_};
  const std::shared_ptr<LastReply> last_ = std::make_shared<LastReply>();

 private:
  std::string Send(size_t keys, const wire::SectionHeader& header,
                   bool is_pull) {
    wire::RequestWriter writer(/*id=*/3, /*cluster=*/0, /*deadline_ms=*/0);
    if (is_pull) {
      writer.AddPull(header, keys);
    } else {
      writer.AddPush(header, keys, keys * sizeof(float));
    }
    writer.Allocate();
    for (Key key = 0; key < keys; ++key) {
      memcpy(writer.keys(0) + key * sizeof(Key), &key, sizeof(Key));
    }
    if (!is_pull) memset(writer.values(0), 0, keys * sizeof(float));
    writer.Seal(0);
    const Message message = writer.Take();
    const std::string bytes(reinterpret_cast<const char*>(message[0].data()),
                            message[0].size());
    last_->reason = "no reply";
    service_.Handle(std::make_unique<IncomingCall>(
        last_, Rope::FromString(bytes), DataMethod::kStream, /*first=*/false,
        absl::InfiniteDuration()));
    return last_->reason;
  }
};

TEST(ClassifyError, AnUnknownErrorIsTheServersFault) {
  using absl::StatusCode;
  using wire::Reason;
  EXPECT_EQ(ClassifyError(StatusCode::kInternal, static_cast<Reason>(200)),
            Fault::kFinal);
  EXPECT_EQ(ClassifyError(StatusCode::kResourceExhausted, Reason::kRows),
            Fault::kFinal);
  EXPECT_EQ(ClassifyError(StatusCode::kNotFound, Reason::kStore),
            Fault::kFinal);
  EXPECT_EQ(ClassifyError(StatusCode::kDataLoss, Reason::kChecksum),
            Fault::kRetryable);
  EXPECT_EQ(ClassifyError(StatusCode::kResourceExhausted, Reason::kTooLarge),
            Fault::kNone);
}

TEST_F(RequestHealthTest, MistakesAndStaleRoutingAreNoTrouble) {
  wire::SectionHeader unknown = Header();
  unknown.table = 9;
  unknown.table_version = 0;
  wire::SectionHeader stale = Header();
  stale.epoch = 0;
  for (int i = 0; i < 3; ++i) {
    EXPECT_EQ(Push(1, unknown), "unknown_table");
    EXPECT_EQ(Pull(stale), "wrong_epoch");
    EXPECT_THAT(After(kRequestPatience), IsEmpty());
  }
}

TEST_F(RequestHealthTest, BackpressureThatEndsIsNoTrouble) {
  for (int i = 0; i < 3; ++i) {
    {
      BudgetCharge all;
      ASSERT_TRUE(held_.TryCharge(kHeldBytesMax, all));
      EXPECT_EQ(Push(1), "overloaded");
      clock_.Advance(kRequestPatience / 2);
      EXPECT_EQ(Push(1), "overloaded");
    }
    EXPECT_EQ(Push(1), "none");
    EXPECT_THAT(After(kRequestPatience), IsEmpty());
  }
}

TEST_F(RequestHealthTest, OtherPushesDoNotHideOneThatIsAlwaysRefused) {
  {
    BudgetCharge half;
    ASSERT_TRUE(held_.TryCharge(kHeldBytesMax / 2, half));
    for (int i = 0; i < 2; ++i) {
      clock_.Advance(kRequestPatience);
      EXPECT_EQ(Push(1000), "overloaded");
      EXPECT_EQ(Push(1), "none");
    }
  }
  EXPECT_THAT(After({}), ElementsAre(StartsWith("push: the server holds")));
  EXPECT_EQ(Push(1000), "none");
  EXPECT_THAT(After({}), IsEmpty());
}

TEST_F(RequestHealthTest, AShardsNewTermEndsItsTroubles) {
  wire::SectionHeader ahead = Header();
  ahead.table_version = 2;
  EXPECT_EQ(Pull(ahead), "table_version");
  clock_.Advance(kRequestPatience);
  EXPECT_EQ(Pull(ahead), "table_version");
  auto view = std::make_shared<ClusterView>(*service_.view());
  service_.SetView(view, {shards_[0].get()});
  EXPECT_THAT(After({}), ElementsAre(StartsWith("pull: ")));
  view = std::make_shared<ClusterView>(*view);
  ++view->shards[0].config.term;
  service_.SetView(view, {shards_[0].get()});
  EXPECT_THAT(After({}), IsEmpty());
}

TEST_F(RequestHealthTest, TheEndOfAShortageEndsItsTroubles) {
  troubles_.NoteFailure({health::Activity::kPush, 0, 5}, "disk full", {});
  troubles_.NoteFailure({health::Activity::kMerge}, "no room", {});
  for (const bool is_short : {false, true, true}) {
    health_.NoteShortage(is_short);
    EXPECT_THAT(After({}), testing::SizeIs(2));
  }
  health_.NoteShortage(false);
  EXPECT_THAT(After({}), IsEmpty());
}

TEST_F(RequestHealthTest, ADropEndsOnlyTheTroublesThatItMayHaveCured) {
  troubles_.NoteFailure({health::Activity::kPush, 0, 1}, "table 1", {});
  troubles_.NoteFailure({health::Activity::kPull, 0, 2}, "table 2", {});
  ClusterView after = *service_.view();
  after.changed_tables = {2};
  health_.NoteView(*service_.view(), after);
  EXPECT_THAT(After({}), ElementsAre("push: table 1"));
}

TEST_F(RequestHealthTest, AFailingCopyEndsWhenItsServerIsDrained) {
  troubles_.NoteFailure({health::Activity::kCopy, 0, 2}, "to server 2", {});
  auto state = std::make_shared<v1::ClusterState>();
  v1::Server& target = *state->add_servers();
  target.set_id(2);
  target.set_status(v1::SERVER_STATUS_UP);
  ClusterView after = *service_.view();
  after.state = state;
  health_.NoteView(*service_.view(), after);
  EXPECT_THAT(After({}), ElementsAre("copy: to server 2"));
  target.set_drained(true);
  health_.NoteView(*service_.view(), after);
  EXPECT_THAT(After({}), IsEmpty());
}

TEST_F(RequestHealthTest, APushThatIsNotCommittedIsATroubleUntilItIs) {
  ports_[0]->Hold();
  EXPECT_EQ(Push(1), "no reply");
  EXPECT_THAT(After(kRequestPatience / 2), IsEmpty());
  EXPECT_THAT(After(kRequestPatience / 2),
              ElementsAre(StartsWith("waiting: 1 request has waited")));
  ports_[0]->Go();
  EXPECT_EQ(last_->reason, "none");
  EXPECT_THAT(After({}), IsEmpty());
}

TEST_F(RequestHealthTest, WaitingForSlowerWorkersIsNoTrouble) {
  EXPECT_EQ(Pull(WorkerAt(1)), "no reply");
  EXPECT_THAT(After(absl::Hours(1)), IsEmpty());
  shards_[0]->Post([&] { shards_[0]->Expire(clock_.Now()); });
  EXPECT_EQ(last_->reason, "deadline");
  EXPECT_THAT(After({}), IsEmpty());
  for (int i = 0; i < 2; ++i) {
    EXPECT_EQ(Push(1, WorkerAt(kRoundsAheadMax)), "overloaded");
    EXPECT_THAT(After(kRequestPatience), IsEmpty());
  }
}

TEST_F(RequestHealthTest, OtherSideCallsDoNotHideAFailedOne) {
  struct Call : SideCall {
    void Send(Bytes, std::function<void(bool)>) override {}
    void Finish(const absl::Status&, Bytes) override {}
    void WhenOver(std::function<void()>) override {}
  };
  absl::Status outcome;
  const auto respond = [&](std::shared_ptr<SideCall> call, const std::string&) {
    call->Finish(outcome);
  };
  const SideService service =
      WatchService({"Admin", {{"ListKeys", respond}}}, troubles_);
  const auto call = [&](const absl::Status& status) {
    outcome = status;
    service.methods[0].handler(std::make_shared<Call>(), "request");
    return After({});
  };
  EXPECT_THAT(call(absl::NotFoundError("no table")), IsEmpty());
  EXPECT_THAT(call(absl::ResourceExhaustedError("busy")), IsEmpty());
  EXPECT_THAT(call(absl::DataLossError("bad block")),
              ElementsAre("scan: ListKeys: bad block"));
  EXPECT_THAT(call(absl::OkStatus()), ElementsAre("scan: ListKeys: bad block"));
}

}  // namespace
}  // namespace paramo
