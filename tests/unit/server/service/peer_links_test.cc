#include "server/service/peers/peer_links.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>
#include <numeric>
#include <set>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/together.h"
#include "common/transport/server/data_server.h"
#include "common/wire/reply.h"
#include "paramo/v1/data.pb.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::SizeIs;

constexpr uint64_t kCluster = 99;
constexpr ReplicaId kHere = {1, 11};
constexpr ReplicaId kThere = {2, 22};
constexpr ShardId kRefusedShard = 1000;

PeerMessage Of(PeerMessage::Kind kind, ShardId shard) {
  PeerMessage message;
  message.kind = kind;
  message.shard = shard;
  return message;
}

// With one record of a mebibyte.
PeerMessage LargeAppend(ShardId shard) {
  PeerMessage message = Of(PeerMessage::Kind::kAppend, shard);
  Record record;
  record.payload = Rope::FromString(std::string(1 << 20, 'x'));
  SealRecord(record.header, record.payload.pieces());
  message.records.push_back({.record = std::move(record)});
  return message;
}

std::vector<ShardId> ShardsOf(const std::vector<PeerMessage>& messages) {
  std::vector<ShardId> shards;
  for (const PeerMessage& message : messages) shards.push_back(message.shard);
  return shards;
}

// Two servers' links, and the listening side of both, which acknowledges every
// message that is no acknowledgement.
class PeerLinksTest : public ::testing::Test {
 protected:
  struct Server {
    ReplicaId id;
    std::unique_ptr<DataServer> data;
    std::unique_ptr<PeerLinks> links;
    Mutex busy;  // while a test holds it, nothing is taken
  };

  explicit PeerLinksTest(int threads_here = 2, int threads_there = 2) {
    for (Server* server : {&here_, &there_}) {
      server->id = server == &here_ ? kHere : kThere;
      const int threads = server == &here_ ? threads_here : threads_there;
      server->links = std::make_unique<PeerLinks>(
          2, [this](const ReplicaId&, const Rope& reply) {
            auto messages = ParsePeerReply(reply);
            ASSERT_TRUE(messages.ok()) << messages.status();
            MutexLock lock(mu_);
            came_back_.push_back(*std::move(messages));
          },
          nullptr, PeerLinks::CountLinks(threads, kConnectionsPerPeerMax));
      ServerIdentity identity;
      identity.cluster_id = kCluster;
      identity.server_id = server->id.server;
      identity.incarnation = server->id.incarnation;
      server->links->SetIdentity(identity);
      server->data = Listen(*server);
    }
    for (Server* server : {&here_, &there_}) {
      server->links->SetAddresses(
          {{kHere.server, absl::StrCat("127.0.0.1:", here_.data->port())},
           {kThere.server, absl::StrCat("127.0.0.1:", there_.data->port())}});
    }
  }
  ~PeerLinksTest() override {
    for (Server* server : {&here_, &there_}) server->links->Stop();
    for (Server* server : {&here_, &there_}) server->data->Shutdown();
  }

  std::unique_ptr<DataServer> Listen(Server& server) {
    DataServer::Options options;
    options.listen = {"127.0.0.1:0"};
    options.handler = [this, &server](std::unique_ptr<IncomingCall> call) {
      if (call->first()) {
        const wire::Hello hello;
        return call->Reply(wire::WriteReply(wire::PeekId(call->request()), 0,
                                            wire::Reason::kNone, 0, "",
                                            &hello));
      }
      auto request = ParsePeerRequest(call->request());
      ASSERT_TRUE(request.ok()) << request.status();
      // On a busy machine, a link probes its stream.
      if (request->messages.empty() && request->checkpoint.empty()) {
        return call->Reply(WritePeerReply(request->id, {}));
      }
      {
        const MutexLock busy(server.busy);
        MutexLock lock(mu_);
        last_request_ = call->request().Flatten();
        for (const PeerMessage& message : request->messages) {
          if (message.shard == kRefusedShard) return;  // ends the stream
          connections_[message.shard].insert(call->peer());
          positions_[message.shard].push_back(message.position);
        }
      }
      const auto acks = server.links->AcksDuring(request->from, [&] {
        for (const PeerMessage& message : request->messages) {
          if (message.kind == PeerMessage::Kind::kAck) continue;
          server.links->Send(request->from,
                             Of(PeerMessage::Kind::kAck, message.shard));
        }
      });
      call->Reply(WritePeerReply(request->id, acks));
      MutexLock lock(mu_);
      received_[server.id.server].push_back(ShardsOf(request->messages));
    };
    auto started = DataServer::Start(std::move(options));
    EXPECT_TRUE(started.ok()) << started.status();
    return *std::move(started);
  }

  // Waits for a request and returns what generated code makes of it, which must
  // write the same bytes.
  v1::PeerRequest TakeRequest() {
    EXPECT_TRUE(WaitUntil([this] {
      MutexLock lock(mu_);
      return !last_request_.empty();
    }));
    MutexLock lock(mu_);
    const std::string bytes = std::exchange(last_request_, "");
    v1::PeerRequest request;
    EXPECT_TRUE(request.ParseFromString(bytes));
    EXPECT_EQ(request.SerializeAsString(), bytes);
    return request;
  }

  bool AwaitAcks(size_t wanted) {
    return WaitUntil([&] {
      MutexLock lock(mu_);
      size_t count = 0;
      for (const auto& messages : came_back_) count += messages.size();
      return count == wanted;
    });
  }

  Mutex mu_;
  std::map<ShardId, std::set<std::string>> connections_ ABSL_GUARDED_BY(mu_);
  std::map<ShardId, std::vector<Lsn>> positions_ ABSL_GUARDED_BY(mu_);
  std::string last_request_ ABSL_GUARDED_BY(mu_);
  std::map<uint32_t, std::vector<std::vector<ShardId>>> received_
      ABSL_GUARDED_BY(mu_);
  std::vector<std::vector<PeerMessage>> came_back_ ABSL_GUARDED_BY(mu_);
  Server here_, there_;
};

TEST_F(PeerLinksTest, WhatOneThreadSendsTogetherIsOneMessage) {
  {
    const Together together;
    for (ShardId shard = 0; shard < 5; ++shard) {
      const Together nothing;
      here_.links->Send(kThere, Of(PeerMessage::Kind::kAppend, shard));
    }
  }
  ASSERT_TRUE(WaitUntil([this] {
    MutexLock lock(mu_);
    return !received_[kThere.server].empty();
  }));
  MutexLock lock(mu_);
  EXPECT_THAT(received_[kThere.server],
              ElementsAre(ElementsAre(0, 1, 2, 3, 4)));
}

TEST_F(PeerLinksTest, AcknowledgementsComeBackWithTheReply) {
  constexpr size_t kMessages = 50;
  for (size_t i = 0; i < kMessages; ++i) {
    PeerMessage message = Of(PeerMessage::Kind::kAppend, 3);
    message.position = i;  // equal heartbeats would be merged
    here_.links->Send(kThere, std::move(message));
  }
  ASSERT_TRUE(AwaitAcks(kMessages));
  MutexLock lock(mu_);
  for (const auto& messages : came_back_) {
    for (const PeerMessage& message : messages) {
      EXPECT_EQ(message.kind, PeerMessage::Kind::kAck);
      EXPECT_EQ(message.shard, 3u);
    }
  }
  EXPECT_THAT(received_[kHere.server], SizeIs(0)) << "one went by itself";
}

// Of a backup that has to wait, for its disk perhaps.
TEST_F(PeerLinksTest, ALaterAcknowledgementGoesByItself) {
  there_.links->Send(kHere, Of(PeerMessage::Kind::kAck, 4));
  ASSERT_TRUE(WaitUntil([this] {
    MutexLock lock(mu_);
    return !received_[kHere.server].empty();
  }));
}

// Beyond it messages are dropped: replicas send them again.
TEST_F(PeerLinksTest, AsManyBytesWaitForAServerAsTheLimit) {
  // Four are on their way. 256 do not fit behind them, for their heads.
  constexpr size_t kTaken = 4 + (kClientQueueBytesMax >> 20) - 1;
  constexpr ShardId kSmall = 4;
  const PeerMessage large = LargeAppend(3);
  {
    const MutexLock busy(there_.busy);
    for (size_t i = 0; i < kTaken + 10; ++i) here_.links->Send(kThere, large);
    here_.links->Send(kThere, Of(PeerMessage::Kind::kAppend, kSmall));
  }
  std::vector<ShardId> shards;
  EXPECT_TRUE(WaitUntil([&] {
    MutexLock lock(mu_);
    shards.clear();
    for (const auto& message : received_[kThere.server]) {
      shards.insert(shards.end(), message.begin(), message.end());
    }
    return shards.size() > kTaken && shards.back() == kSmall;
  }));
  EXPECT_THAT(shards, SizeIs(kTaken + 1));
}

TEST_F(PeerLinksTest, GeneratedCodeReadsAndWritesTheSameBytes) {
  const PeerMessage message = Of(PeerMessage::Kind::kAppend, 3);
  here_.links->Send(kThere, message);
  v1::PeerRequest request = TakeRequest();
  EXPECT_EQ(request.cluster(), kCluster);
  EXPECT_EQ(request.from_server(), kHere.server);
  EXPECT_EQ(request.from_incarnation(), kHere.incarnation);
  EXPECT_EQ(request.to_incarnation(), kThere.incarnation);
  EXPECT_EQ(request.messages(), EncodePeerMessages({&message, 1}).Flatten());
  here_.links->SendCheckpoint(kThere, /*shard=*/3, "a part", kPatience,
                              [](const absl::Status&) {});
  EXPECT_EQ(TakeRequest().checkpoint(), "a part");
}

TEST_F(PeerLinksTest, TwoCoresSendOneMessageForAStepOfAllShards) {
  for (size_t step = 1; step <= 10; ++step) {
    {
      const Together together;
      for (ShardId shard = 0; shard < 64; ++shard) {
        here_.links->Send(kThere, Of(PeerMessage::Kind::kAppend, shard));
      }
    }
    ASSERT_TRUE(AwaitAcks(64 * step));
  }
  EXPECT_EQ(there_.data->streams(), 1u);
  EXPECT_EQ(here_.data->streams(), 0u);
  MutexLock lock(mu_);
  std::erase_if(came_back_, [](const auto& probe) { return probe.empty(); });
  EXPECT_THAT(came_back_, SizeIs(10));
}

TEST(LinkCountTest, FollowsTheThreadsWithinTheConnectionLimit) {
  EXPECT_EQ(PeerLinks::CountLinks(8, kConnectionsPerPeerMax), 1u);
  EXPECT_EQ(PeerLinks::CountLinks(32, kConnectionsPerPeerMax), 4u);
  EXPECT_EQ(PeerLinks::CountLinks(256, kConnectionsPerPeerMax), 8u);
  EXPECT_EQ(PeerLinks::CountLinks(256, /*connections_per_peer_max=*/20), 1u);
}

// Four links to a server that would use three.
class SeveralLinksTest : public PeerLinksTest {
 protected:
  SeveralLinksTest() : PeerLinksTest(32, 24) {}
};

TEST_F(SeveralLinksTest, ShardsAreSpreadEvenlyAndKeepTheirOrder) {
  std::vector<Lsn> sent(50);
  std::iota(sent.begin(), sent.end(), 0);
  for (const Lsn position : sent) {
    for (ShardId shard = 0; shard < 8 * 64; shard += 64) {
      PeerMessage message = Of(PeerMessage::Kind::kAppend, shard);
      message.position = position;
      here_.links->Send(kThere, std::move(message));
    }
  }
  ASSERT_TRUE(AwaitAcks(8 * sent.size()));
  EXPECT_EQ(here_.data->streams(), 0u) << "an acknowledgement went by itself";
  MutexLock lock(mu_);
  std::map<std::string, int> shards;
  for (const auto& [shard, connections] : connections_) {
    EXPECT_EQ(positions_[shard], sent);
    for (const std::string& connection : connections) ++shards[connection];
  }
  EXPECT_THAT(shards, ::testing::Each(::testing::Pair(::testing::_, 2)));
  EXPECT_THAT(shards, SizeIs(4));
}

TEST_F(SeveralLinksTest, ABrokenLinkIsSilentUntilAProbeGetsThrough) {
  PeerLinks& links = *here_.links;
  links.Send(kThere, Of(PeerMessage::Kind::kAppend, 0));
  links.Send(kThere, Of(PeerMessage::Kind::kAppend, kRefusedShard));
  ASSERT_TRUE(AwaitAcks(1));
  const uint64_t responses = links.ProgressOf(kThere).responses;
  links.Send(kThere, Of(PeerMessage::Kind::kAppend, 0));
  ASSERT_TRUE(AwaitAcks(2));
  EXPECT_TRUE(links.ProgressOf(kThere).owes);
  EXPECT_EQ(links.ProgressOf(kThere).responses, responses);
  EXPECT_TRUE(WaitUntil([&] {
    if (links.ProgressOf(kThere).responses != responses) return true;
    links.Probe(kThere);
    return false;
  }));
  EXPECT_TRUE(WaitUntil([&] { return !links.ProgressOf(kThere).owes; }));
}

// The last response ends them, on the thread of any of them.
TEST_F(SeveralLinksTest, TheLinksToEarlierLivesOfAServerEnd) {
  {
    const MutexLock busy(there_.busy);
    for (uint64_t life = 1; life <= 5; ++life) {
      for (ShardId shard = 0; shard < 4; ++shard) {
        here_.links->Send({kThere.server, life},
                          Of(PeerMessage::Kind::kAppend, shard));
      }
    }
  }
  ASSERT_TRUE(AwaitAcks(20));
  EXPECT_TRUE(WaitUntil([&] { return there_.data->streams() == 4; }));
}

TEST(PeerReplyTest, IsReadAsItWasWritten) {
  const std::vector<PeerMessage> acks = {Of(PeerMessage::Kind::kAck, 7),
                                         Of(PeerMessage::Kind::kAck, 9)};
  for (size_t count = 0; count <= acks.size(); ++count) {
    Message written =
        WritePeerReply(/*id=*/5, absl::MakeSpan(acks).first(count));
    std::string bytes;
    for (const Buffer& block : written) {
      bytes.append(reinterpret_cast<const char*>(block.data()), block.size());
    }
    EXPECT_EQ(wire::PeekId(Rope::FromString(bytes)), 5u);
    const auto read = ParsePeerReply(Rope::FromString(bytes));
    ASSERT_TRUE(read.ok()) << read.status();
    EXPECT_EQ(
        ShardsOf(*read),
        ShardsOf({acks.begin(), acks.begin() + static_cast<long>(count)}));
    // Without its messages it is the reply to a message that none answered.
    constexpr size_t kIdBytes = 9;
    for (size_t size = 0; size < bytes.size(); ++size) {
      EXPECT_EQ(ParsePeerReply(Rope::FromString(bytes.substr(0, size))).ok(),
                size == kIdBytes)
          << size << " of " << bytes.size() << " bytes";
    }
    EXPECT_FALSE(ParsePeerReply(Rope::FromString(bytes + "x")).ok());
  }
}

}  // namespace
}  // namespace paramo
