// Which releases the coordinator admits as servers and as workers.
#include <string>

#include "common/base/build.h"
#include "common/base/release.h"
#include "common/routing/server_releases.h"
#include "gmock/gmock.h"
#include "server/coordinator/state_store.h"
#include "tests/unit/server/coordinator/core_test_util.h"
#include "tests/unit/server/coordinator/job_test_util.h"

namespace paramo {
namespace {

using testing::HasSubstr;

constexpr char kOldBuild[] = "paramo 0.10.0";

class ServerReleaseTest : public CoreTest {
 protected:
  // Registers a new server, or restarts the server `id`.
  absl::Status Register(const std::string& build, uint32_t id = 0) {
    v1::RegisterServerRequest request;
    request.set_server_id(id);
    request.set_cluster_id(id == 0 ? 0 : published_->cluster_id());
    request.set_incarnation(++incarnation_);
    request.set_address("127.0.0.1:7701");
    request.set_build(build);
    v1::RegisterServerReply reply;
    return Do(&Core::RegisterServer, request, &reply);
  }

  // Restarts the coordinator on a store in which server 1 is up with `build`.
  void RestartWithStoredBuild(const std::string& build) {
    v1::Server server = published_->servers(0);
    server.set_build(build);
    Changes changes;
    changes.Put("servers/1", server.SerializeAsString());
    StateStore store(kv_);
    ASSERT_TRUE(store.Load().ok());
    ASSERT_TRUE(store.Commit(changes).ok());
    ASSERT_TRUE(Open().ok());
  }

  uint64_t incarnation_ = 10;
};

TEST_F(ServerReleaseTest, RefusesAServerBeforeTheLastRelease) {
  const absl::Status status = Register(kOldBuild);
  EXPECT_CODE(kFailedPrecondition, status);
  EXPECT_THAT(std::string(status.message()), HasSubstr("stop the cluster"));
  EXPECT_EQ(published_->servers_size(), 0);
  EXPECT_TRUE(Register("paramo " + LastRelease().ToString()).ok());
}

TEST_F(ServerReleaseTest, AStoredOldServerIsDownUntilItIsUpgraded) {
  ASSERT_TRUE(Register(kBuild).ok());
  RestartWithStoredBuild(kOldBuild);
  EXPECT_EQ(published_->servers(0).status(), v1::SERVER_STATUS_DOWN);
  EXPECT_TRUE(CheckServerReleases(*published_).ok());
  // NOT_FOUND makes a server register.
  EXPECT_CODE(kNotFound, liveness_->Hear(1, incarnation_, 0, now_).status());
  EXPECT_CODE(kFailedPrecondition, Register(kOldBuild, /*id=*/1));
  EXPECT_TRUE(Register(kBuild, /*id=*/1).ok());
  EXPECT_EQ(published_->servers(0).status(), v1::SERVER_STATUS_UP);
}

TEST_F(ServerReleaseTest, AStoredServerOfTheLastReleaseStaysUp) {
  ASSERT_TRUE(Register(kBuild).ok());
  RestartWithStoredBuild("paramo " + LastRelease().ToString());
  EXPECT_EQ(published_->servers(0).status(), v1::SERVER_STATUS_UP);
  EXPECT_TRUE(liveness_->Hear(1, incarnation_, 0, now_).ok());
}

TEST(CheckServerReleases, NamesAnotherOldServerThatIsUp) {
  v1::ClusterState state;
  v1::Server& server = *state.add_servers();
  server.set_id(3);
  server.set_build(kOldBuild);
  server.set_status(v1::SERVER_STATUS_UP);
  EXPECT_THAT(std::string(CheckServerReleases(state).message()),
              HasSubstr("server 3 runs release 0.10.0"));
  EXPECT_TRUE(CheckServerReleases(state, /*ignored=*/3).ok());
}

// A job of two workers.
class WorkerReleaseTest : public CoreTest {
 protected:
  void CreateJob() {
    v1::CreateJobRequest request;
    *request.mutable_spec() = TestJobSpec();
    v1::CreateJobReply reply;
    ASSERT_TRUE(Do(&Core::CreateJob, request, &reply).ok());
  }
  absl::Status Join(const std::string& build) {
    v1::JoinJobRequest request;
    request.set_job("fashion");
    request.set_build(build);
    v1::JoinJobReply reply;
    return Do(&Core::JoinJob, request, &reply);
  }
};

TEST_F(WorkerReleaseTest, RefusesAnotherReleaseAlsoAfterARestart) {
  CreateJob();
  ASSERT_TRUE(Join("paramo 0.11.0").ok());
  for (const char* other : {"", "paramo 0.12.0"}) {
    const absl::Status status = Join(other);
    EXPECT_CODE(kFailedPrecondition, status);
    EXPECT_THAT(std::string(status.message()),
                HasSubstr("job fashion has workers of release 0.11.0"));
    ASSERT_TRUE(Open().ok());
  }
  EXPECT_TRUE(Join("paramo 0.11.1").ok());
}

TEST_F(WorkerReleaseTest, AnotherReleaseContinuesOnceTheLeasesHaveExpired) {
  CreateJob();
  ASSERT_TRUE(Join("").ok());
  ASSERT_TRUE(Join("").ok());
  EXPECT_THAT(std::string(Join(kBuild).message()),
              HasSubstr("has workers of release 0.10.0"));
  const Job& job = **core_->jobs().Find("fashion");
  const uint32_t id = job.id();
  Pass(2 * absl::Milliseconds(job.spec().lease_ms()));
  EXPECT_TRUE(Join(kBuild).ok());
  EXPECT_EQ((*core_->jobs().Find("fashion"))->id(), id);
}

}  // namespace
}  // namespace paramo
