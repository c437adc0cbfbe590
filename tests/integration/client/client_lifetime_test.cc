// Destroys futures, arrays and handles in random orders that docs/train/cpp.md
// allows. Arrays are overwritten before they are freed, so a late read shows in
// the rows. deploy/dev/sanitize also finds late writes and leaks.
#include <signal.h>

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cstdio>
#include <memory_resource>
#include <random>
#include <span>
#include <stdexcept>
#include <thread>

#include "tests/integration/client/counting_client.h"

namespace paramo {
namespace {

using test::CountingClient;

struct BorrowedArrays {
  ~BorrowedArrays() {
    for (volatile uint64_t& key : keys) key = 999;
    for (volatile float& grad : grads) grad = 1000;
  }
  std::vector<uint64_t> keys = CountingClient::Keys();
  std::vector<float> grads = CountingClient::Rows(-1);
  std::vector<float> rows = CountingClient::Rows(0);
};

class RandomProgram {
 public:
  RandomProgram(CountingClient& client, uint64_t seed)
      : client_(client),
        random_(seed),
        job_(client.Join(Draw(2) == 0 ? Sync::kBsp : Sync::kAsync)) {}

  // Returns the number of pushes that the table must have.
  int Run() {
    for (int i = 0; i < 150; ++i) {
      MakeCall();
      if (Draw(4) == 0) DestroyOne();
    }
    kept_.push_back(std::move(job_));
    kept_.push_back(std::move(client_.cluster));
    while (!kept_.empty()) DestroyOne();
    return pushes_;
  }

 private:
  struct Futures {
    Future<Result<PushAck>> push = {};
    Future<Status> pull = {};
    Future<Result<std::vector<float>>> rows = {};
  };

  size_t Draw(size_t count) { return random_() % count; }

  void DestroyOne() {
    if (kept_.empty()) return;
    std::swap(kept_[Draw(kept_.size())], kept_.back());
    kept_.pop_back();
  }

  // With `owns`, the call gets temporaries, and pulls only if it returns rows.
  Futures Start(BorrowedArrays& arrays, bool owns) {
    const Table table = client_.table;
    const InputSpan<uint64_t> keys =
        owns || Draw(2) == 0 ? InputSpan<uint64_t>(CountingClient::Keys())
                             : InputSpan<uint64_t>(arrays.keys);
    const InputSpan<float> grads =
        owns ? InputSpan<float>(CountingClient::Rows(-1))
             : InputSpan<float>(arrays.grads);
    const PushPart push[] = {{table, keys, grads}};
    const PullPart pull[] = {{table, keys, arrays.rows}};
    const size_t kind = Draw(owns ? 4 : 8);
    if (kind == 0) return {.rows = table.PullRowsAsync(arrays.keys)};
    if (kind == 4) return {.pull = table.PullAsync(keys, arrays.rows)};
    if (kind == 5) return {.pull = job_->PullAsync(pull, clock_)};
    ++pushes_;
    if (kind == 1) return {table.PushAsync(keys, grads)};
    if (kind == 2) return {client_.cluster->PushAsync(push)};
    if (kind == 3) return {job_->PushAsync(push, {.clock = clock_++})};
    if (kind == 6) return {table.PushPullAsync(keys, grads, keys, arrays.rows)};
    auto both = job_->PushPullAsync(push, pull, {.clock = clock_++});
    return {std::move(both.push), std::move(both.pull)};
  }

  void MakeCall() {
    const auto arrays = std::make_shared<BorrowedArrays>();
    const size_t ending = Draw(100);
    if (ending < 20) {
      Start(*arrays, /*owns=*/true);
    } else if (ending < 40) {
      const Futures futures = Start(*arrays, /*owns=*/true);
      kept_.push_back(std::make_shared<Futures>(futures));
    } else if (ending < 75) {
      const auto fail = [&] {
        const Futures futures = Start(*arrays, /*owns=*/false);
        throw std::runtime_error("a bad batch");
      };
      EXPECT_THROW(fail(), std::runtime_error);
    } else if (ending < 98) {
      Futures futures = Start(*arrays, /*owns=*/false);
      if (futures.pull.valid()) futures.pull.then([arrays](const Status&) {});
      if (!futures.push.valid()) return;
      futures.push.then([arrays](const Result<PushAck>& ack) {
        EXPECT_TRUE(ack.ok()) << ack.status().ToString();
      });
    } else {
      Start(*arrays, /*owns=*/false);
      EXPECT_TRUE(client_.cluster->Flush().ok());
    }
  }

  CountingClient& client_;
  std::mt19937_64 random_;
  std::unique_ptr<Job> job_;
  std::vector<std::shared_ptr<void>> kept_;
  uint64_t clock_ = 0;
  int pushes_ = 0;
};

TEST(ClientLifetimeTest, EveryAllowedOrderAppliesEachPushOnce) {
  const test::TestCluster servers({.servers = 2, .shards = 4});
  const int seed = testing::UnitTest::GetInstance()->random_seed();
  std::printf("repeat with --gtest_random_seed=%d\n", seed);
  std::mt19937_64 seeds(seed);
  for (int round = 0; round < 20; ++round) {
    const std::string name = "t" + std::to_string(round);
    CountingClient client(servers, name, std::chrono::minutes(1),
                          /*callbacks_keep_arrays=*/true);
    const int pushes = RandomProgram(client, seeds()).Run();
    const CountingClient reader(servers, name);
    // The last round may close after its acknowledgement.
    ASSERT_TRUE(WaitUntil([&] {
      return reader.Pull() == CountingClient::Rows(pushes);
    })) << reader.Pull()[0]
        << " of " << pushes << " in round " << round << "\n"
        << client.log();
  }
}

TEST(ClientLifetimeTest, AnInputTakesOverAVectorWithoutACopy) {
  std::vector<float> values = {1, 2};
  const float* const address = values.data();
  const InputSpan<float> input(std::move(values));
  EXPECT_EQ(input.data(), address);
  EXPECT_NE(input.owner(), nullptr);
}

TEST(ClientLifetimeTest, AnInputBorrowsNamedArraysAndStandardViews) {
  const std::vector<float> values = {1, 2};
  const std::span<const float> named = values;
  for (const InputSpan<float>& input :
       {InputSpan<float>(values), InputSpan<float>(named),
        InputSpan<float>(std::span(values))}) {
    EXPECT_EQ(input.data(), values.data());
    EXPECT_EQ(input.owner(), nullptr);
  }
}

TEST(ClientLifetimeTest, AnInputCopiesOtherTemporaries) {
  // Like the absl::Span of Debian 12, it does not declare that it is a view.
  struct View {
    const float* begin() const { return first; }
    const float* end() const { return first + 2; }
    const float* first;
  };
  std::array<float, 2> values = {1, 2};
  std::array<float, 16> memory = {};
  std::pmr::monotonic_buffer_resource arena(memory.data(), sizeof(memory));
  const InputSpan<float> inputs[] = {View{values.data()},
                                     std::pmr::vector<float>({1, 2}, &arena),
                                     std::array<float, 2>{1, 2}};
  values.fill(0);
  memory.fill(0);
  for (const InputSpan<float>& input : inputs) {
    EXPECT_EQ(std::vector(input.begin(), input.end()),
              std::vector<float>({1, 2}));
  }
}

TEST(ClientLifetimeTest, ADroppedPushOfATemporaryAbslSpanKeepsItsGradient) {
  test::TestCluster servers({.servers = 1, .shards = 4});
  const CountingClient client(servers);
  // The client sends only some of the pushes before the first response.
  constexpr int kPushes = 2000;
  servers.Signal(0, SIGSTOP);
  {
    const BorrowedArrays arrays;
    for (int push = 0; push < kPushes; ++push) {
      const auto dropped = client.table.PushAsync(std::span(arrays.keys),
                                                  std::span(arrays.grads));
    }
  }
  servers.Signal(0, SIGCONT);
  ASSERT_TRUE(client.cluster->Flush().ok());
  EXPECT_EQ(client.Pull(), CountingClient::Rows(kPushes));
}

TEST(ClientLifetimeTest, TheClusterMayBeDestroyedWhileThreadsUseItsTable) {
  const test::TestCluster servers({.servers = 2, .shards = 4});
  std::atomic<int> acknowledged = 0;
  for (int round = 0; round < 10; ++round) {
    CountingClient client(servers);
    const int enough = acknowledged + 5 * round;
    std::vector<std::jthread> threads(4);
    for (std::jthread& thread : threads) {
      thread = std::jthread([&acknowledged, table = client.table] {
        BorrowedArrays arrays;
        Status status;
        while (status.ok()) {
          status = table.Push(arrays.keys, arrays.grads).status();
          acknowledged += status.ok();
          if (status.ok()) status = table.Pull(arrays.keys, arrays.rows);
        }
        EXPECT_TRUE(status.code() == Code::kCancelled ||
                    status.code() == Code::kFailedPrecondition)
            << status.ToString();
      });
    }
    EXPECT_TRUE(WaitUntil([&] { return acknowledged >= enough; }));
    client.cluster.reset();
  }
  EXPECT_EQ(CountingClient(servers).Pull(), CountingClient::Rows(acknowledged));
}

}  // namespace
}  // namespace paramo
