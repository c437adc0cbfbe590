// Servers that die under load while every shard has another replica.
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <signal.h>


#include "tests/integration/cluster/counted_cluster.h"

namespace paramo::test {
namespace {

using ::testing::Each;
using ::testing::HasSubstr;
using ::testing::Not;

class FailoverTest : public CountedClusterTest {
 protected:
  explicit FailoverTest(uint32_t dim = 1,
                        Durability durability = Durability::kLogged)
      : CountedClusterTest({.servers = 3,
                            .replicas = 2,
                            .shards = 8,
                            .failure_timeout = kShortFailureTimeout},
                           dim, durability) {}

  // Each server once, and starts it again.
  void KillUnderLoad();
};

// Pushes large enough for shared memory.
class SharedMemoryFailoverTest : public FailoverTest {
 protected:
  SharedMemoryFailoverTest() : FailoverTest(/*dim=*/512) {}
};

// Rows that no log has, but the other replica.
class MemoryFailoverTest : public FailoverTest {
 protected:
  MemoryFailoverTest() : FailoverTest(/*dim=*/1, Durability::kReplicated) {}
};

TEST_F(FailoverTest, EveryShardHasTwoReplicasAndAcknowledgesWithBoth) {
  auto ack = table_->Push(keys_, ones_);
  ASSERT_TRUE(ack.ok()) << ack.status().ToString();
  EXPECT_EQ(ack->replicas, 2u);
  EXPECT_THAT(Rows(), Each(-1));
}

void FailoverTest::KillUnderLoad() {
  StartLoad();
  for (int victim = 0; victim < 3; ++victim) {
    WaitForPushes(20);
    EXPECT_EQ(cluster_.StopServer(victim, SIGKILL),
              "killed by signal 9 (Killed)");
    WaitForPushes(20);  // without it
    cluster_.StartServer(victim);
    cluster_.Settle();
  }
  WaitForPushes(20);
  StopLoad();
  EXPECT_THAT(Rows(), Each(-pushed()));
  RecordProperty("worst_ms", static_cast<int>(TakeWorstMs()));
}

// G1 and G2: nothing acknowledged is lost, nothing is applied twice.
TEST_F(FailoverTest, ADeadServerCostsATakeoverAndNothingElse) {
  KillUnderLoad();
}

TEST_F(MemoryFailoverTest, ADeadServerCostsATakeoverAndNothingElse) {
  KillUnderLoad();
}

// The last ones to stop have records that were never committed, whose rows no
// log has.
TEST_F(MemoryFailoverTest, ServersThatStopOneAfterAnotherGoOn) {
  StartLoad();
  for (const int server : {2, 1, 0}) {
    if (server > 0) WaitForPushes(20);
    EXPECT_EQ(cluster_.StopServer(server, SIGTERM), "exit status 0")
        << cluster_.log(server);
    if (server == 2) cluster_.Settle();
  }
  for (const int server : {0, 1, 2}) cluster_.StartServer(server);
  WaitForPushes(20);
  StopLoad();
  EXPECT_THAT(Rows(), Each(-pushed()));
  for (const int server : {0, 1, 2}) {
    EXPECT_THAT(cluster_.log(server), Not(HasSubstr("may be missing")));
  }
}

TEST_F(SharedMemoryFailoverTest, ADeadServerCostsATakeoverAndNothingElse) {
  KillUnderLoad();
  // Every push takes 200 rows of 2 KiB, of which a reconnected client may have
  // sent the first ones by gRPC.
  EXPECT_GT(client_->stats().shm_bytes,
            static_cast<uint64_t>(pushed()) * 200 * 2048 / 2);
}

}  // namespace
}  // namespace paramo::test
