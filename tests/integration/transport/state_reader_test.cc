// A watcher that is slower than the changes of the cluster state.
#include "common/transport/client/state_reader.h"

#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>

#include <memory>
#include <string>

#include "common/base/limits.h"
#include "common/transport/client/state_watch.h"
#include "paramo/v1/control.pb.h"
#include "tests/integration/transport/transport_testing.h"

namespace paramo {
namespace {

class StateReaderTest : public ::testing::Test {
 protected:
  struct Watcher {
    Watcher(ClientExecutor& executor, std::shared_ptr<grpc::Channel> channel)
        : reader(executor, std::move(channel), context, {}) {}
    ~Watcher() {
      context.TryCancel();
      EXPECT_EQ(reader.Finish().code(), absl::StatusCode::kCancelled);
    }
    bool Read() { return reader.Read(state); }

    grpc::ClientContext context;
    StateReader reader;
    v1::ClusterState state;
  };

  StateReaderTest() {
    DataServer::Options options;
    options.side = {watch_.Service()};
    server_ = StartServer(std::move(options));
    const auto channel =
        grpc::CreateChannel("127.0.0.1:" + std::to_string(server_->port()),
                            grpc::InsecureChannelCredentials());
    fast_ = std::make_unique<Watcher>(executor_, channel);
    slow_ = std::make_unique<Watcher>(executor_, channel);
    state_.add_servers();
    Publish(1, 1);
    EXPECT_TRUE(slow_->Read());
  }

  // Each change has `bytes` new bytes. The fast watcher shares a connection and
  // a thread with the slow one, so it also paces the slow one's messages.
  void Publish(int changes, size_t bytes) {
    for (int i = 0; i < changes; ++i) {
      state_.set_version(state_.version() + 1);
      state_.add_shards()->set_epoch(state_.version());
      state_.mutable_servers(0)->set_name(
          std::string(bytes, static_cast<char>('a' + i % 26)));
      watch_.Publish(std::make_shared<v1::ClusterState>(state_));
      ASSERT_TRUE(fast_->Read());
      ASSERT_EQ(fast_->state.version(), state_.version());
    }
  }

  void ExpectToCatchUp() {
    while (slow_->state.version() < state_.version()) {
      ASSERT_TRUE(slow_->Read());
    }
    EXPECT_TRUE(slow_->state.SerializeAsString() == state_.SerializeAsString());
  }

  StateWatch watch_;
  v1::ClusterState state_;
  std::unique_ptr<DataServer> server_;
  ClientExecutor executor_{/*threads=*/1};
  std::unique_ptr<Watcher> fast_;
  std::unique_ptr<Watcher> slow_;
};

TEST_F(StateReaderTest, ASlowWatcherSkipsOutdatedStates) {
  Publish(400, 1);
  ASSERT_TRUE(slow_->Read());
  EXPECT_GT(slow_->state.version(), 100);
  ExpectToCatchUp();
}

TEST_F(StateReaderTest, ASlowWatcherCatchesUpWithMoreThanItsInboxHolds) {
  Publish(24, kControlMessageBytesMax / 8);
  ExpectToCatchUp();
}

TEST_F(StateReaderTest, AWatchEndsWithUnreadStates) {
  Publish(24, kControlMessageBytesMax / 8);
  EXPECT_EQ(slow_->state.version(), 1);
  slow_.reset();
}

}  // namespace
}  // namespace paramo
