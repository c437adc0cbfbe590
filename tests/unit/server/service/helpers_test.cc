// Threads that take a part of large requests.
#include "server/service/requests/helpers.h"

#include <gtest/gtest.h>

#include <atomic>
#include <cstring>
#include <set>
#include <string>
#include <thread>

#include "absl/synchronization/notification.h"
#include "common/routing/routing.h"
#include "common/wire/reply.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/requests/session_queues.h"
#include "tests/unit/server/service/served_shards.h"
#include "tests/unit/server/shard/instant_port.h"

namespace paramo {
namespace {

TEST(HelpersTest, CallsAnIdleThreadOrNobody) {
  Helpers nobody(0);
  EXPECT_FALSE(nobody.Call([] { ADD_FAILURE(); }));

  absl::Notification go;
  std::atomic<int> calls{0};
  {
    Helpers one(1);
    while (!one.Call([&] {
      go.WaitForNotification();
      ++calls;
    })) {
      std::this_thread::yield();  // it has only begun
    }
    EXPECT_FALSE(one.Call([] { ADD_FAILURE(); }));
    go.Notify();
  }
  EXPECT_EQ(calls, 1);
}

TEST(HelpersTest, ACallIsEitherWithdrawnOrMade) {
  std::atomic<int> made{0};
  int asked = 0;
  int withdrawn = 0;
  {
    Helpers one(1);
    // Each needs the thread to count as idle again.
    for (; asked < 2000 || withdrawn == 0; ++asked) {
      while (!one.Call([&] { ++made; }, &asked)) std::this_thread::yield();
      EXPECT_FALSE(one.Withdraw(&made));  // another caller
      withdrawn += one.Withdraw(&asked) ? 1 : 0;
    }
  }
  EXPECT_EQ(made + withdrawn, asked);
}

TEST(SessionQueuesTest, SessionsRunInParallelAndEachInItsOrder) {
  Helpers helpers(4);
  while (helpers.idle() < 4) std::this_thread::yield();
  SessionQueues queues(&helpers);
  absl::Notification other_ran;
  std::string order;
  queues.Run(/*session=*/1, [&] {
    other_ran.WaitForNotification();
    order += 'a';
  });
  for (const char next : {'b', 'c'}) {
    queues.Run(/*session=*/1, [&, next] { order += next; });
  }
  queues.Run(/*session=*/2, [&] { other_ran.Notify(); });
  helpers.Stop();
  queues.Run(/*session=*/1, [&] { order += 'd'; });
  EXPECT_EQ(order, "abcd");
}

constexpr uint32_t kShards = 16;
constexpr TableId kTable = 1;
constexpr size_t kKeys = 1024;  // to each shard, of one float

// Which threads append.
class WatchedPort final : public InstantPort {
 public:
  bool WriteLog(const Record& record, Durability level) override {
    threads.insert(std::this_thread::get_id());
    return InstantPort::WriteLog(record, level);
  }
  std::set<std::thread::id> threads;  // the strand's
};

struct Answer : ReplySink {
  void Reply(Message message) override {
    reply = *wire::ParseReply(Rope::FromString(std::string(
        reinterpret_cast<const char*>(message[0].data()), message[0].size())));
    done = true;
    done.notify_one();
  }
  void Fail(const absl::Status& status) override { ADD_FAILURE() << status; }
  bool cancelled() const override { return false; }
  std::string peer() const override { return ""; }

  wire::ReplyView reply;
  std::atomic<bool> done{false};
};

class HelpedTest : public ::testing::Test, protected ServedShards<WatchedPort> {
 protected:
  HelpedTest() : ServedShards(size_t{1} << 30, &helpers_) {
    v1::TableSpec spec;
    spec.set_name("t");
    spec.set_dim(1);
    spec.mutable_rule()->set_name("sgd");
    (*spec.mutable_rule()->mutable_params())["lr"] = 1;
    Serve(MakeView(kShards, spec));
    for (Key key = 0, full = 0; full < kShards; ++key) {
      std::vector<Key>& keys = keys_[ShardOf(kTable, key, kShards)];
      if (keys.size() == kKeys) continue;
      keys.push_back(key);
      full += keys.size() == kKeys ? 1 : 0;
    }
  }

  // Two sections for every shard, numbered in their order.
  wire::ReplyView Push(SeqNo seq) { return Send(seq, /*is_pull=*/false); }
  wire::ReplyView Pull() { return Send(/*seq=*/0, /*is_pull=*/true); }

  size_t threads() const {
    std::set<std::thread::id> all;
    for (const auto& port : ports_) {
      all.insert(port->threads.begin(), port->threads.end());
    }
    return all.size();
  }

 private:
  wire::ReplyView Send(SeqNo seq, bool is_pull) {
    wire::RequestWriter writer(/*id=*/3, 0, 0);
    const size_t sections = is_pull ? kShards : 2 * kShards;
    for (size_t i = 0; i < sections; ++i) {
      wire::SectionHeader header;
      header.shard = i % kShards;
      header.epoch = 1;
      header.history = 7;
      header.table = kTable;
      header.session = 9;
      header.session_epoch = 1;
      header.seq = is_pull ? 0 : 2 * seq + i / kShards - 1;
      if (is_pull) {
        writer.AddPull(header, kKeys);
      } else {
        writer.AddPush(header, kKeys, kKeys * 4);
      }
    }
    writer.Allocate();
    for (size_t i = 0; i < sections; ++i) {
      std::memcpy(writer.keys(i), keys_[i % kShards].data(), kKeys * 8);
      const std::vector<float> ones(kKeys, 1);
      if (!is_pull) std::memcpy(writer.values(i), ones.data(), kKeys * 4);
      writer.Seal(i);
    }
    Message message = writer.Take();
    const auto answer = std::make_shared<Answer>();
    service_.Handle(std::make_unique<IncomingCall>(
        answer,
        Rope::FromString(std::string(reinterpret_cast<char*>(message[0].data()),
                                     message[0].size())),
        DataMethod::kStream, /*first=*/false, absl::InfiniteDuration()));
    answer->done.wait(false);
    return std::move(answer->reply);
  }

  Helpers helpers_{2};
  std::vector<Key> keys_[kShards];
};

TEST_F(HelpedTest, LargeRequestsAreSharedOutAndAppliedOnce) {
  SeqNo pushes = 0;
  while (pushes < 50 || threads() < 2) {
    const wire::ReplyView reply = Push(++pushes);
    ASSERT_EQ(reply.push.size(), 2 * kShards);
    for (const wire::SectionReplyView& section : reply.push) {
      ASSERT_EQ(section.header.code, 0u) << section.message;
    }
  }
  const wire::ReplyView pulled = Pull();
  ASSERT_EQ(pulled.pull.size(), kShards);
  for (const wire::SectionReplyView& section : pulled.pull) {
    std::vector<float> values(kKeys);
    ASSERT_EQ(section.values.size, kKeys * 4);
    pulled.rope.Copy(section.values.offset, kKeys * 4, values.data());
    EXPECT_EQ(values, std::vector<float>(kKeys, -2.0f * pushes));
  }
}

}  // namespace
}  // namespace paramo
