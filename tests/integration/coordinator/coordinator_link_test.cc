// What a server hears of the cluster while its coordinator is dead: that which
// the coordinator had told others.
#include "server/service/control/coordinator_link.h"

#include <grpcpp/grpcpp.h>

#include "absl/strings/str_cat.h"

#include "common/transport/client/state_watch.h"
#include "common/transport/server/data_server.h"
#include "common/transport/tune.h"
#include "paramo/v1/control.pb.h"
#include "tests/integration/coordinator/coordinator_testing.h"
#include "tests/kit/wait.h"

namespace paramo {
namespace {

// As servers do.
[[maybe_unused]] const bool tuned = (PollOwnConnections(), true);

// A server that does nothing but follow the state and hand it on.
class Follower {
 public:
  Follower(const std::string& coordinator, uint64_t incarnation) {
    DataServer::Options serving;
    serving.listen = {"127.0.0.1:0"};
    serving.side = {watch_.Service()};
    auto server = DataServer::Start(std::move(serving));
    EXPECT_TRUE(server.ok()) << server.status();
    server_ = *std::move(server);
    CoordinatorLink::Options options;
    options.coordinators = {coordinator};
    options.address = address();
    options.incarnation = incarnation;
    link_ = std::make_unique<CoordinatorLink>(std::move(options), clock_);
    const auto registered = link_->Register(absl::Seconds(20));
    EXPECT_TRUE(registered.ok()) << registered.status();
    id_ = registered->server_id;
    link_->Start([this](auto state) { watch_.Publish(state); },
                 [this](v1::HeartbeatRequest& beat) {
                   beat.set_applied_version(Version());
                 });
  }
  ~Follower() {
    link_->Stop(/*leaving=*/false);
    watch_.Stop();
    server_->Shutdown();
  }

  uint32_t id() const { return id_; }
  std::string address() const {
    return absl::StrCat("127.0.0.1:", server_->port());
  }
  StateWatch& watch() { return watch_; }
  uint64_t Version() const {
    const auto state = watch_.state();
    return state == nullptr ? 0 : state->version();
  }
  bool KnowsAsUp(uint32_t id) const {
    const auto state = watch_.state();
    if (state == nullptr) return false;
    for (const v1::Server& server : state->servers()) {
      if (server.id() == id) return server.status() == v1::SERVER_STATUS_UP;
    }
    return false;
  }
  // The coordinator's next word, which nobody else has heard.
  uint64_t HearAlone() {
    auto state = std::make_shared<v1::ClusterState>(*watch_.state());
    state->set_version(state->version() + 1);
    watch_.Publish(state);
    return state->version();
  }

 private:
  const SteadyClock clock_{};
  StateWatch watch_;
  std::unique_ptr<DataServer> server_;
  std::unique_ptr<CoordinatorLink> link_;
  uint32_t id_ = 0;
};

class CoordinatorLinkTest : public CoordinatorTest {
 protected:
  CoordinatorLinkTest() {
    EXPECT_TRUE(WaitUntil([&] {
      return one_.KnowsAsUp(two_.id()) && two_.KnowsAsUp(one_.id()) &&
             one_.Version() == two_.Version();
    }));
  }

  const std::string address_ = coordinator_->address();
  Follower one_{address_, 11};
  Follower two_{address_, 22};
};

TEST_F(CoordinatorLinkTest, AServerIsNoCoordinator) {
  CoordinatorLink::Options options;
  options.coordinators = {one_.address()};
  options.address = two_.address();
  options.incarnation = 33;
  const SteadyClock clock;
  const absl::Status refused =
      CoordinatorLink(options, clock).Register(absl::Seconds(20)).status();
  EXPECT_EQ(refused.code(), absl::StatusCode::kFailedPrecondition);
  EXPECT_NE(refused.message().find(one_.address()), absl::string_view::npos)
      << refused;
}

TEST_F(CoordinatorLinkTest, WhatADeadCoordinatorToldOneReachesTheOthers) {
  coordinator_.reset();
  const uint64_t version = one_.HearAlone();
  EXPECT_TRUE(WaitUntil([&] { return two_.Version() == version; }));
}

TEST_F(CoordinatorLinkTest, ACoordinatorThatIsBackIsWatchedAgain) {
  Start();  // on another port, so its state spreads only between the servers
  const auto state = std::make_shared<v1::ClusterState>(State());
  coordinator_.reset();
  one_.watch().Publish(state);
  EXPECT_TRUE(WaitUntil([&] { return two_.Version() == state->version(); }));
  CoordinatorOptions options = Options(dir_);
  options.listen = address_;
  auto started = Coordinator::Start(options);
  ASSERT_TRUE(started.ok()) << started.status();
  coordinator_ = *std::move(started);
  stub_ = v1::Coordinator::NewStub(MakeControlChannel(address_));
  for (int i = 0; i < 3; ++i) {
    v1::CreateTableReply reply;
    const grpc::Status made = Call(&v1::Coordinator::Stub::CreateTable,
                                   Table(absl::StrCat("t", i)), &reply);
    ASSERT_TRUE(made.ok()) << made.error_message();
  }
  EXPECT_TRUE(WaitUntil([&] {
    return one_.watch().state()->tables_size() == 3 &&
           two_.watch().state()->tables_size() == 3;
  }));
}

}  // namespace
}  // namespace paramo
