#include "common/transport/client/client_loop.h"

#include <gtest/gtest.h>

#include <atomic>
#include <thread>
#include <vector>

namespace paramo {
namespace {

constexpr absl::Duration kLong = absl::Seconds(30);

TEST(ClientLoop, WhoWaitsHandlesWhatComes) {
  ClientLoop loop(0);
  // The loop's own thread may be at it when the first one begins to wait.
  bool handled_here = false;
  for (int i = 0; i < 1000 && !handled_here; ++i) {
    std::atomic<bool> ready{false};
    loop.Post([&, waits = std::this_thread::get_id()] {
      EXPECT_TRUE(loop.OnThread());
      handled_here = std::this_thread::get_id() == waits;
      ready = true;
      loop.Announce();
    });
    ASSERT_TRUE(loop.RunUntil([&] { return ready.load(); }, kLong));
    EXPECT_FALSE(loop.OnThread());
  }
  EXPECT_TRUE(handled_here);
}

TEST(ClientLoop, WaitsNoLongerThanAsked) {
  ClientLoop loop(0);
  const auto never = [] { return false; };
  EXPECT_FALSE(loop.RunUntil(never, absl::ZeroDuration()));
  const absl::Duration start = loop.Now();
  EXPECT_FALSE(loop.RunUntil(never, absl::Milliseconds(20)));
  EXPECT_GE(loop.Now() - start, absl::Milliseconds(20));
}

TEST(ClientLoop, ItsOwnThreadGoesOnWhenNobodyWaits) {
  ClientLoop loop(0);
  EXPECT_FALSE(loop.RunUntil([] { return false; }, absl::Milliseconds(5)));
  std::atomic<bool> handled{false};
  loop.Post([&] {
    handled = true;
    handled.notify_one();
  });
  handled.wait(false);
}

TEST(ClientLoop, IsToldWhenAnotherThreadHasTheAnswer) {
  ClientLoop loop(0);
  for (int i = 0; i < 200; ++i) {
    std::atomic<bool> ready{false};
    std::thread other([&] {
      ready = true;
      loop.Announce();
    });
    EXPECT_TRUE(loop.RunUntil([&] { return ready.load(); }, kLong));
    other.join();
  }
}

// Whoever is at it may leave at any moment, and somebody else must go on.
TEST(ClientLoop, NobodyIsLeftWaiting) {
  ClientLoop loop(0);
  std::vector<std::thread> threads;
  for (int t = 0; t < 4; ++t) {
    threads.emplace_back([&loop, t] {
      for (int i = 0; i < 2000; ++i) {
        std::atomic<bool> ready{false};
        loop.Post([&] {
          ready = true;
          loop.Announce();
        });
        const absl::Duration patience =
            i % 7 == t ? absl::Microseconds(10) : kLong;
        const auto is_ready = [&] { return ready.load(); };
        if (loop.RunUntil(is_ready, patience)) continue;
        EXPECT_LT(patience, kLong);
        EXPECT_TRUE(loop.RunUntil(is_ready, kLong));
      }
    });
  }
  for (std::thread& thread : threads) thread.join();
}

}  // namespace
}  // namespace paramo
