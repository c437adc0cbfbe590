// What the coordinator keeps of replaced workers and closed clients.
#include <map>
#include <string>
#include <vector>

#include "common/base/limits.h"
#include "gmock/gmock.h"
#include "tests/unit/server/coordinator/core_test_util.h"
#include "tests/unit/server/coordinator/job_test_util.h"

namespace paramo {
namespace {

using testing::ElementsAre;
using testing::IsEmpty;

v1::JoinJobRequest JoinRequest() {
  v1::JoinJobRequest request;
  request.set_job("fashion");
  return request;
}

v1::LeaveJobRequest FailureOf(const v1::JoinJobReply& member) {
  auto request = MemberRequest<v1::LeaveJobRequest>(member);
  request.set_error("preempted");
  return request;
}

// A job of two workers, whose second one is replaced again and again.
class ReplacementsTest : public testing::Test {
 protected:
  void Start() {
    v1::CreateJobReply created;
    ASSERT_TRUE(jobs_.Create(TestJobSpec(), &created).ok());
    job_ = *jobs_.Find("fashion");
    ASSERT_TRUE(Join().ok());
    ASSERT_TRUE(Join().ok());
  }
  absl::Status Join() {
    if (absl::Status room = jobs_.CheckRoomForMember(); !room.ok()) return room;
    newest_.Clear();
    return job_->Join(JoinRequest(), jobs_.sessions(), {}, &newest_);
  }
  void Replace(size_t times) {
    for (size_t i = 0; i < times; ++i) {
      ASSERT_TRUE(job_->Leave(FailureOf(newest_), {}).ok());
      ASSERT_TRUE(Join().ok());
    }
  }
  // Publishes a state, which all servers apply.
  void Publish() {
    state_.set_version(state_.version() + 1);
    state_.clear_jobs();
    jobs_.FillState(&state_);
    jobs_.ForgetFormerMembers(state_);
    for (const auto& [key, value] : changes_.writes()) {
      if (value) {
        store_[key] = *value;
      } else {
        store_.erase(key);
      }
    }
    changes_.Clear();
  }

  Changes changes_;
  Jobs jobs_{changes_};
  Job* job_ = nullptr;
  v1::JoinJobReply newest_;
  v1::ClusterState state_;
  std::map<std::string, std::string> store_;
};

TEST_F(ReplacementsTest, Rule5_8_TheStateAndTheStoreDoNotGrow) {
  Start();
  Replace(1);
  Publish();
  const size_t entries = store_.size();
  for (size_t i = 0; i < kMembersMax + 100; ++i) {
    ASSERT_NO_FATAL_FAILURE(Replace(1));
    Publish();
  }
  Publish();
  EXPECT_EQ(state_.jobs(0).members_size(), 3);  // two, and one predecessor
  EXPECT_EQ(store_.size(), entries);
}

TEST_F(ReplacementsTest, Rule5_8_AnUndecidedDepartureStaysListed) {
  v1::JobSpec spec = TestJobSpec();
  spec.mutable_sync()->set_kind(v1::Sync::BSP);
  v1::CreateJobReply created;
  ASSERT_TRUE(jobs_.Create(spec, &created).ok());
  job_ = *jobs_.Find("fashion");
  ASSERT_TRUE(Join().ok() && Join().ok());
  const SessionId undecided = newest_.session();
  Replace(3);
  Publish();
  Publish();
  EXPECT_EQ(state_.jobs(0).members(0).session(), undecided);
  job_->Decide();
  Publish();
  EXPECT_EQ(state_.jobs(0).members(0).session(), undecided);
  Publish();
  EXPECT_GT(state_.jobs(0).members(0).session(), undecided);
}

TEST_F(ReplacementsTest, AListingNeverRunsOutOfMembers) {
  const auto beat = [&](uint64_t id, bool leaves) {
    v1::WorkerHeartbeatRequest request;
    request.mutable_listing()->set_name("run");
    request.mutable_listing()->set_id(id);
    request.mutable_listing()->set_pid(static_cast<int64_t>(id));
    if (leaves) request.mutable_listing()->set_error("preempted");
    v1::WorkerHeartbeatReply reply;
    return jobs_.listings().Heartbeat(request, {}, &reply).ok();
  };
  ASSERT_TRUE(beat(1, false));
  const uint64_t last = kWorkersPerJobMax + 10;
  for (uint64_t id = 2; id < last; ++id) {
    ASSERT_TRUE(beat(id, false) && beat(id, true));
  }
  ASSERT_TRUE(beat(last, false));
  v1::JobReport report;
  ASSERT_TRUE(jobs_.Describe("run", {}, &report).ok());
  ASSERT_EQ(report.state().members_size(), 2);
  EXPECT_EQ(report.workers(1).pid(), last);
}

class FormerClientsTest : public CoreTest {
 protected:
  // The one server applies every state at once.
  v1::JoinJobReply Join() {
    v1::JoinJobReply reply;
    Call call;
    core_->JoinJob(JoinRequest(), &reply, now_, call.Done());
    Commit();
    Apply(1, 11);
    EXPECT_FALSE(call.waits());
    return reply;
  }
  void Leave(const v1::JoinJobReply& member) {
    v1::LeaveJobReply left;
    ASSERT_TRUE(Do(&Core::LeaveJob, FailureOf(member), &left).ok());
  }
  size_t Members() { return (*core_->jobs().Find("fashion"))->member_count(); }

  void Close(SessionId session) {
    v1::RenewSessionRequest request;
    request.set_session(session);
    request.set_closed(true);
    v1::RenewSessionReply reply;
    ASSERT_TRUE(Do(&Core::RenewSession, request, &reply).ok());
  }
};

TEST_F(FormerClientsTest, Rule5_8_AMemberStaysUntilTheServersHaveApplied) {
  v1::CreateJobRequest create;
  *create.mutable_spec() = TestJobSpec();
  v1::CreateJobReply created;
  ASSERT_TRUE(Do(&Core::CreateJob, create, &created).ok());
  AddServer(11);
  EXPECT_EQ(Join().session_epoch(), kMemberSessionEpoch);
  Leave(Join());
  Leave(Join());
  v1::JoinJobReply reply;
  Call call;
  core_->JoinJob(JoinRequest(), &reply, now_, call.Done());
  Commit();
  Pass(absl::Milliseconds(1));
  EXPECT_EQ(Members(), 4u);
  Apply(1, 11);
  EXPECT_EQ(Members(), 3u);

  // A restart keeps that.
  ASSERT_TRUE(Open().ok());
  EXPECT_EQ(Members(), 3u);
}

TEST_F(FormerClientsTest, OnlyAnOpenedSessionCanBeClosed) {
  v1::OpenSessionReply opened;
  ASSERT_TRUE(Do(&Core::OpenSession, v1::OpenSessionRequest(), &opened).ok());
  Close(opened.session());
  Close(opened.session() + 1);
  v1::HeartbeatReply reply;
  core_->closed_sessions().Read(1, reply);
  EXPECT_THAT(reply.closed_sessions(), ElementsAre(opened.session()));
}

TEST(ClosedSessionLog, GivesEachEntryOnceAndAllToAnUnknownCursor) {
  ClosedSessionLog log(/*first_cursor=*/~uint64_t{0} - 100);
  uint64_t cursor = 1;
  const auto read = [&] {
    v1::HeartbeatReply reply;
    log.Read(cursor, reply);
    cursor = reply.closed_sessions_cursor();
    return std::vector<SessionId>(reply.closed_sessions().begin(),
                                  reply.closed_sessions().end());
  };
  log.Add(5);
  log.Add(3);
  EXPECT_THAT(read(), ElementsAre(5, 3));
  EXPECT_THAT(read(), IsEmpty());
  log.Add(9);
  EXPECT_THAT(read(), ElementsAre(9));
  for (SessionId id = 0; id <= kSessionsPerShardMax; ++id) log.Add(100 + id);
  const std::vector<SessionId> all = read();
  ASSERT_EQ(all.size(), kSessionsPerShardMax);
  EXPECT_EQ(all.front(), 101u);
}

}  // namespace
}  // namespace paramo
