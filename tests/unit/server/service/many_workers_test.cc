// Jobs with hundreds of workers, and closes that run side by side.
#include <atomic>
#include <thread>

#include "tests/unit/server/service/step_server.h"

namespace paramo {
namespace {

// Of the third step. Each worker's pull waits for the last worker's push.
uint64_t VisitsPerStep(SyncKind sync, uint32_t workers) {
  StepServer server({.workers = workers, .sync = sync});
  const ShardJob& job = *server.shard().jobs().Find(1);
  BitGen gen(1);
  uint64_t before = 0;
  for (WorkerClock clock = 0; clock < 3; ++clock) {
    before = job.visits();
    for (WorkerId worker = 0; worker < workers; ++worker) {
      EXPECT_EQ(job.parked(), sync == SyncKind::kAsync ? 0 : worker);
      const StepParts parts = server.Draw(gen, 2, 100);
      server.Send({StepServer::At(worker, clock, server.Push(parts)),
                   StepServer::At(worker, clock + 1, server.Pull(parts))});
    }
    EXPECT_EQ(server.service().in_flight(), 0U);
  }
  return job.visits() - before;
}

TEST(ManyWorkersTest, VisitsPerStepAreLinearInWorkers) {
  for (const SyncKind sync :
       {SyncKind::kBsp, SyncKind::kSsp, SyncKind::kAsync}) {
    for (const uint32_t workers : {16, 256}) {
      const uint64_t visits = VisitsPerStep(sync, workers);
      EXPECT_GE(visits, workers);
      EXPECT_LE(visits, 8 * workers);
    }
  }
}

void AwaitIdle(Helpers& helpers, int threads) {
  while (helpers.idle() < static_cast<size_t>(threads))
    std::this_thread::yield();
}

// Holds the thread that changes a row.
struct BlockingObserver : RowObserver {
  void BeforeChange(absl::string_view /*record*/) override {
    release.WaitForNotification();
  }
  void ChangeSkipped() override {}
  void BeforeDelete(absl::string_view /*record*/, Lsn /*lsn*/) override {}
  absl::Notification release;
};

// The last worker's request is small, but the rounds that it closes are not.
TEST(ManyWorkersTest, BlockedClosesDelayNoOtherShard) {
  constexpr ShardId kShardsInAll = 8, kBlocked = 2;
  Helpers helpers(kBlocked);
  StepServer server(
      {.shards = kShardsInAll, .tables = 1, .workers = 2, .helpers = &helpers});
  const auto observer = std::make_shared<BlockingObserver>();
  BitGen gen(1);
  std::vector<std::shared_ptr<StepResponse>> waiting;
  std::vector<StepSection> last;
  for (ShardId id = 0; id < kShardsInAll; ++id) {
    const StepParts parts = server.Draw(gen, 4000, Key{1} << 40, id);
    server.Send({server.Push(parts, id)});
    if (id < kBlocked) server.shard(id).mutable_table(1)->SetObserver(observer);
    waiting.push_back(
        server.Send({StepServer::At(0, 0, server.Push(parts, id)),
                     StepServer::At(0, 1, server.Pull(parts, id))}));
    last.push_back(
        StepServer::At(1, 0, server.Push(server.Draw(gen, 1, 1000, id), id)));
  }
  AwaitIdle(helpers, kBlocked);
  std::thread reader([&] { server.Send(last)->done.WaitForNotification(); });
  for (ShardId id = kBlocked; id < kShardsInAll; ++id) {
    EXPECT_TRUE(
        waiting[id]->done.WaitForNotificationWithTimeout(absl::Minutes(1)));
  }
  EXPECT_FALSE(waiting[0]->done.HasBeenNotified());
  observer->release.Notify();
  reader.join();
  helpers.Stop();
  EXPECT_EQ(server.service().in_flight(), 0U);
}

// Closes that a replica's acknowledgements commit take this way.
TEST(ManyWorkersTest, SpreadWorkPassesItemsThatAreBlocked) {
  Helpers helpers(2);
  AwaitIdle(helpers, 2);
  absl::Notification others_done;
  std::atomic<int> done{0};
  helpers.Spread(10, [&](size_t i) {
    if (i < 2) {
      EXPECT_TRUE(others_done.WaitForNotificationWithTimeout(absl::Minutes(1)));
    }
    if (++done == 8) others_done.Notify();
  });
  helpers.Stop();
  EXPECT_EQ(done, 10);
  EXPECT_FALSE(helpers.Later([] {}));
}

TEST(ManyWorkersTest, APauseHoldsBackOnlyTheWorkThatNobodyWaitsFor) {
  absl::Notification later, called;
  Helpers helpers(1);
  AwaitIdle(helpers, 1);
  helpers.PauseLater(std::chrono::hours(1));
  ASSERT_TRUE(helpers.Later([&] { later.Notify(); }));
  ASSERT_TRUE(helpers.Call([&] { called.Notify(); }));
  called.WaitForNotification();
  AwaitIdle(helpers, 1);
  EXPECT_FALSE(later.HasBeenNotified());
  helpers.PauseLater(std::chrono::microseconds(1));
  EXPECT_TRUE(later.WaitForNotificationWithTimeout(absl::Minutes(1)));
}

}  // namespace
}  // namespace paramo
