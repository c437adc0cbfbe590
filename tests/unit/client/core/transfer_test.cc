// How Delivery spreads large calls over the transfer connections.
#include <gtest/gtest.h>

#include <map>
#include <memory>
#include <numeric>
#include <set>
#include <utility>
#include <vector>

#include "client/core/core.h"
#include "client/core/delivery/delivery.h"
#include "tests/unit/client/core/calls.h"

namespace paramo::client {
namespace {

class TransferTest : public testing::Test {
 protected:
  static constexpr uint32_t kShardCount = 64;  // on two servers
  static constexpr uint32_t kWidth = 1024;
  static constexpr size_t kKeysPerMebibyte = 256;

  TransferTest() { SetMap(1); }
  ~TransferTest() override { delivery_.Shutdown(effects_); }

  void SetMap(uint64_t version) {
    delivery_.OnMap(MakeMap(MakeState(version, kShardCount, version)), now_,
                    effects_);
  }

  // Nothing reads the gradients.
  std::shared_ptr<Call> Push(size_t keys) {
    keys_.resize(keys);
    std::ranges::iota(keys_, 0);
    auto call = MakeCall({PushOf(handle_, keys_, {}, kShardCount)}, session_,
                         now_, now_ + absl::Seconds(30), kShardCount);
    delivery_.Start(call, now_, effects_);
    return call;
  }

  std::vector<Outgoing> TakeRequests() {
    const auto requests = std::exchange(effects_.send, {});
    return {requests.begin(), requests.end()};
  }
  void Send(const Outgoing& out, size_t shared_bytes = 0) {
    if (out.connection != kOrdinaryConnection) {
      ASSERT_TRUE(delivery_.BeginWriting(out, now_, effects_));
    }
    delivery_.OnWritten(out, effects_);
    delivery_.OnSent(out.flight, shared_bytes, now_, effects_);
  }
  void Acknowledge(const Outgoing& out) {
    delivery_.OnReply(delivery_.Claim(out.flight, now_, effects_),
                      std::vector<SectionResult>(out.sections.size()), now_,
                      effects_);
  }
  // Returns the requests that leave without any response.
  std::vector<Outgoing> SendAll(size_t shared_bytes = 0) {
    std::vector<Outgoing> all;
    while (!effects_.send.empty()) {
      for (const Outgoing& out : TakeRequests()) {
        Send(out, shared_bytes);
        all.push_back(out);
      }
    }
    return all;
  }

  const absl::Duration now_ = absl::Seconds(100);
  const std::shared_ptr<const TableHandle> handle_ = MakeHandle(1, kWidth);
  const std::shared_ptr<Session> session_ =
      std::make_shared<Session>(7, 1, kShardCount);
  std::vector<uint64_t> keys_;
  Delivery delivery_{/*seed=*/1, /*transfer_threads=*/8};
  Effects effects_;
};

TEST_F(TransferTest, EachConnectionGetsEquallyManyShardsInOrder) {
  Push(40 * kKeysPerMebibyte);
  std::map<std::pair<uint32_t, uint32_t>, std::vector<ShardId>> shards;
  for (const Outgoing& out : SendAll()) {
    ASSERT_NE(out.connection, kOrdinaryConnection);
    for (const Outgoing::Section& section : out.sections) {
      shards[{out.server, out.connection}].push_back(section.header.shard);
    }
  }
  EXPECT_EQ(shards.size(), 8U);
  for (const auto& [connection, own] : shards) {
    EXPECT_EQ(own.size(), 8U);
    EXPECT_TRUE(std::ranges::is_sorted(own));
  }
}

TEST_F(TransferTest, AConnectionGetsItsThirdRequestWhenItHasTakenOne) {
  Push(200 * kKeysPerMebibyte);
  const std::vector<Outgoing> first = TakeRequests();
  ASSERT_EQ(first.size(), 16U);
  Send(first[0]);
  const std::vector<Outgoing> next = TakeRequests();
  ASSERT_EQ(next.size(), 1U);
  EXPECT_EQ(next[0].server, first[0].server);
  EXPECT_EQ(next[0].connection, first[0].connection);
}

TEST_F(TransferTest, PushesTakeAtMostHalfOfTheSharedMemory) {
  constexpr size_t kSharedBytes = size_t{16} << 20;
  const std::shared_ptr<Call> call = Push(200 * kKeysPerMebibyte);
  while (call->open > 0) {
    const std::vector<Outgoing> requests = SendAll(kSharedBytes);
    ASSERT_FALSE(requests.empty());
    std::map<std::pair<uint32_t, uint32_t>, size_t> bytes;
    for (const Outgoing& out : requests) {
      const std::pair connection(out.server, out.connection);
      EXPECT_LE(bytes[connection] += out.bytes, kSharedBytes / 2);
      Acknowledge(out);
    }
  }
}

TEST_F(TransferTest, ASmallPushFollowsALargeOneOnlyUntilThatIsDone) {
  Push(5 * kKeysPerMebibyte);
  Push(100);
  for (const Outgoing& out : SendAll()) {
    EXPECT_NE(out.connection, kOrdinaryConnection);
    Acknowledge(out);
  }
  Push(100);
  const std::vector<Outgoing> requests = SendAll();
  EXPECT_EQ(requests.size(), 2U);
  for (const Outgoing& out : requests) {
    EXPECT_EQ(out.connection, kOrdinaryConnection);
  }
}

TEST_F(TransferTest, ACallEndsWithoutWaitingForItsThreads) {
  const std::shared_ptr<Call> call = Push(5 * kKeysPerMebibyte);
  const std::vector<Outgoing> requests = TakeRequests();
  delivery_.Cancel(call, absl::CancelledError(""), now_, effects_);
  EXPECT_TRUE(std::ranges::contains(effects_.done, call));
  for (const Outgoing& out : requests) {
    EXPECT_FALSE(delivery_.BeginWriting(out, now_, effects_));
  }
}

TEST_F(TransferTest, ARequestForAFormerPrimaryIsNotWritten) {
  const std::shared_ptr<Call> call = Push(5 * kKeysPerMebibyte);
  const std::vector<Outgoing> obsolete = TakeRequests();
  SetMap(2);
  for (const Outgoing& out : obsolete) {
    EXPECT_FALSE(delivery_.BeginWriting(out, now_, effects_));
  }
  for (const Outgoing& out : SendAll()) Acknowledge(out);
  EXPECT_TRUE(std::ranges::contains(effects_.done, call));
}

TEST(TransferThreadsTest, FollowAWorkersShareOfTheCores) {
  EXPECT_EQ(CountTransferThreads(/*cores=*/1, /*workers=*/1), 1);
  EXPECT_EQ(CountTransferThreads(2, 4), 2);
  EXPECT_EQ(CountTransferThreads(32, 8), 4);
  EXPECT_EQ(CountTransferThreads(128, 1), 8);
  EXPECT_EQ(CountTransferThreads(4, 0), 4);
}

}  // namespace
}  // namespace paramo::client
