// Large calls, which the client's transfer threads send and receive.
#include <gtest/gtest.h>

#include <algorithm>
#include <csignal>
#include <cstddef>
#include <future>
#include <memory>
#include <numeric>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "paramo/job.h"
#include "tests/integration/cluster/harness.h"

namespace paramo {
namespace {

// A client whose rows count the gradients of -1 that they get.
struct WideClient {
  static constexpr uint32_t kDim = 256;  // so a row has 1 KiB

  WideClient(const test::TestCluster& servers, int threads, size_t mebibytes)
      : keys(mebibytes << 10),
        gradients(keys.size() * kDim, -1),
        rows(gradients.size()),
        cluster(Cluster::Connect({.addresses = servers.coordinator().address(),
                                  .deadline = std::chrono::minutes(2),
                                  .threads = threads})
                    .value()),
        table(
            cluster
                ->CreateTable(
                    {.name = "wide", .dim = kDim, .rule = {"sgd", {{"lr", 1}}}})
                .value()) {
    std::ranges::iota(keys, 0);
  }

  [[nodiscard]] bool RowsAre(int count) const {
    return std::cmp_equal(std::ranges::count(rows, count), rows.size());
  }
  bool PullsCount(int count) {
    return table.Pull(keys, rows).ok() && RowsAre(count);
  }

  std::vector<uint64_t> keys;
  std::vector<float> gradients;
  std::vector<float> rows;
  std::unique_ptr<Cluster> cluster;
  Table table;
};

test::ClusterOptions OneServer(std::vector<std::string> flags = {}) {
  return {.servers = 1, .shards = 16, .server_args = std::move(flags)};
}

TEST(ClientTransferTest, SharedMemoryHoldsACallThatIsLargerThanIt) {
  // Each region has 16 MiB.
  const test::TestCluster servers(OneServer({"--memory-limit=4GiB"}));
  WideClient client(servers, /*threads=*/2, /*mebibytes=*/48);
  ASSERT_TRUE(client.PullsCount(0));  // opens the connections
  ASSERT_TRUE(client.table.Push(client.keys, client.gradients).ok());
  const ClusterStats before = client.cluster->stats();
  ASSERT_TRUE(client.table.Push(client.keys, client.gradients).ok());
  EXPECT_TRUE(client.PullsCount(2));
  const ClusterStats after = client.cluster->stats();
  EXPECT_EQ(after.shm_full, before.shm_full);
  EXPECT_GT(after.shm_bytes - before.shm_bytes, size_t{96} << 20);
  EXPECT_EQ(servers.server(0).Metric("paramo_shm_lanes"), 2);
}

TEST(ClientTransferTest, LargeAndSmallPushesCountOnceThroughACrash) {
  test::TestCluster servers({.servers = 2,
                             .shards = 16,
                             .failure_timeout = test::kShortFailureTimeout,
                             .server_args = {"--threads=8"}});
  WideClient client(servers, /*threads=*/4, /*mebibytes=*/5);
  const auto few = std::span(client.keys).first(64);
  const auto up =
      std::span(client.gradients).first(64 * size_t{WideClient::kDim});
  const std::vector<float> down(up.size(), 1);
  std::vector<Future<Result<PushAck>>> pushes;
  for (int i = 0; i < 12; ++i) {
    pushes.push_back(client.table.PushAsync(client.keys, client.gradients));
    pushes.push_back(client.table.PushAsync(
        few, i % 2 == 0 ? up : std::span<const float>(down)));
    if (i == 3) {
      ASSERT_TRUE(client.cluster->Flush().ok());
    }
  }
  servers.StopServer(0, SIGKILL);
  servers.StartServer(0);
  for (auto& push : pushes) EXPECT_TRUE(push.get().ok());
  EXPECT_TRUE(client.PullsCount(12));
}

// The step exceeds the shared memory, so each worker's later requests wait for
// earlier ones, which wait for the other worker.
TEST(ClientTransferTest, WorkersWithDifferentThreadsCloseEachRound) {
  const test::TestCluster servers(
      OneServer({"--memory-limit=2GiB", "--threads=8"}));
  const auto work = [&servers](int threads) {
    WideClient client(servers, threads, /*mebibytes=*/16);
    client.cluster
        ->CreateJob({.name = "steps",
                     .sync = Sync::kBsp,
                     .workers = 2,
                     .lease = std::chrono::minutes(2)})
        .value();
    const auto job = Job::Join(*client.cluster, "steps").value();
    const std::vector<PushPart> push = {
        {client.table, client.keys, client.gradients}};
    const std::vector<PullPart> pull = {
        {client.table, client.keys, client.rows}};
    for (int step = 0; step < 3; ++step) {
      const auto clock = static_cast<uint64_t>(step);
      auto both = job->PushPullAsync(push, pull, {.clock = clock});
      EXPECT_TRUE(both.push.get().ok());
      // A server holds the pull only for a while.
      EXPECT_TRUE(both.pull.get().ok() || job->Pull(pull, clock + 1).ok());
      EXPECT_TRUE(client.RowsAre(step + 1)) << client.rows[0];
    }
  };
  const std::jthread other(work, 3);
  work(1);
}

TEST(ClientTransferTest, AbandonedCallsLeaveTheirArraysAlone) {
  const test::TestCluster servers(OneServer());
  {
    const WideClient client(servers, /*threads=*/3, /*mebibytes=*/5);
    const auto fail = [&client] {
      std::vector<float> gradients = client.gradients;
      std::vector<float> rows = client.rows;
      const auto push = client.table.PushAsync(client.keys, gradients);
      const auto pull = client.table.PullAsync(client.keys, rows);
      throw std::runtime_error("a bad batch");
    };
    for (int i = 0; i < 4; ++i) EXPECT_THROW(fail(), std::runtime_error);
    // Only the destructor of the Cluster waits for this push.
    static_cast<void>(client.table.PushAsync(client.keys, client.gradients));
  }
  EXPECT_TRUE(
      WideClient(servers, /*threads=*/0, /*mebibytes=*/5).PullsCount(5));
}

// The refused wait must not wait for its own thread to write the push.
TEST(ClientTransferTest, ACallbackCanAbandonALargePush) {
  test::TestCluster servers(OneServer());
  WideClient client(servers, /*threads=*/1, /*mebibytes=*/5);
  ASSERT_TRUE(client.table.Push(client.keys, client.gradients).ok());
  std::promise<Code> refusal;
  servers.Signal(0, SIGSTOP);  // so the callback runs on the transfer thread
  client.table.PullAsync(client.keys, client.rows).then([&](const Status&) {
    auto push = client.table.PushAsync(client.keys, client.gradients);
    refusal.set_value(push.get().status().code());
  });
  servers.Signal(0, SIGCONT);
  EXPECT_EQ(refusal.get_future().get(), Code::kFailedPrecondition);
  ASSERT_TRUE(client.cluster->Flush().ok());
  EXPECT_TRUE(client.PullsCount(2));
}

TEST(ClientTransferTest, AServerThatRefusesFurtherConnectionsStillServes) {
  const test::TestCluster servers(OneServer({"--connections-per-peer=16"}));
  WideClient client(servers, /*threads=*/1, /*mebibytes=*/5);
  WideClient greedy(servers, /*threads=*/16, /*mebibytes=*/5);
  // These calls open the ordinary connections.
  const auto some = std::span(greedy.keys).first(512);
  ASSERT_TRUE(greedy.table.PullRows(some.first(1)).ok());
  ASSERT_TRUE(greedy.table.PullRows(some).ok());
  ASSERT_TRUE(client.PullsCount(0));
  ASSERT_TRUE(greedy.table.Push(greedy.keys, greedy.gradients).ok());
  EXPECT_TRUE(greedy.PullsCount(1));
  EXPECT_GT(greedy.cluster->stats().retries, 0U);
}

}  // namespace
}  // namespace paramo
