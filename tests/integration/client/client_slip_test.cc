// Ordinary mistakes of a program give the right result or a clear error.
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <cmath>
#include <csignal>
#include <mutex>
#include <stdexcept>

#include "common/base/limits.h"
#include "paramo/key_plan.h"
#include "tests/integration/client/counting_client.h"

namespace paramo {
namespace {

class ClientSlipTest : public testing::Test {
 protected:
  using Client = test::CountingClient;

  static bool Names(const Status& status, const std::string& cause) {
    return status.code() == Code::kFailedPrecondition &&
           status.message().find(cause) != std::string::npos;
  }
  Status Step(Job& job, const StepOptions& step) {
    return job.Push({{PushPart(table_, keys_, grads_)}}, step).status();
  }

  test::TestCluster servers_{{.servers = 1, .shards = 4}};
  Client client_{servers_};
  const Table table_ = client_.table;
  const std::vector<uint64_t> keys_ = Client::Keys();
  const std::vector<float> grads_ = Client::Rows(-1);
  std::vector<float> rows_ = Client::Rows(7);
};

TEST_F(ClientSlipTest, PartsCopyNeitherNamedNorMovedArrays) {
  const float* moved = rows_.data();
  const PushPart part(table_, keys_, std::move(rows_));
  EXPECT_EQ(part.keys.data(), keys_.data());
  EXPECT_EQ(part.given_keys.owner(), nullptr);
  EXPECT_EQ(part.grads.data(), moved);
  EXPECT_NE(part.given_grads.owner(), nullptr);
}

TEST_F(ClientSlipTest, PullsReturnTheRowsOfEachKindOfPart) {
  const Tensor tensor =
      client_.cluster->CreateTensor({.name = "w", .dim = 2, .shape = {3}})
          .value();
  const std::vector<float> values = {1, 2, 3};
  ASSERT_TRUE(tensor.Assign(values).ok());
  ASSERT_TRUE(table_.Push(keys_, grads_).ok());
  EXPECT_EQ(tensor.PullRows().value(), values);
  const RowsPart parts[] = {
      RowsPart(tensor), {table_, {{99}}}, RowsPart(KeyPlan(table_, keys_))};
  EXPECT_EQ(
      client_.cluster->PullRows(parts).value(),
      (RowsByPart{values, std::vector<float>(Client::kDim), Client::Rows(1)}));
}

TEST_F(ClientSlipTest, ADroppedPullHasItsRowsAfterFlush) {
  servers_.Signal(0, SIGSTOP);
  (void)table_.PullAsync(keys_, rows_);
  servers_.Signal(0, SIGCONT);
  ASSERT_TRUE(client_.cluster->Flush().ok());
  EXPECT_EQ(rows_, Client::Rows(0));
}

TEST_F(ClientSlipTest, UnwindingNeitherWaitsForAServerNorLeavesAWriter) {
  const auto job = client_.Join();
  ASSERT_TRUE(table_.Push(keys_, grads_).ok());
  servers_.Signal(0, SIGSTOP);
  const auto fail = [&] {
    const PullPart pull[] = {{table_, keys_, rows_}};
    const auto plain = table_.PullAsync(keys_, rows_);
    const auto gated = job->PullAsync(pull, 9);
    const auto both = table_.PushPullAsync(keys_, grads_, keys_, rows_);
    const auto step =
        job->PushPullAsync({{PushPart(table_, keys_, grads_)}}, pull, {});
    throw std::runtime_error("a bad batch");
  };
  EXPECT_THROW(fail(), std::runtime_error);
  servers_.Signal(0, SIGCONT);
  ASSERT_TRUE(client_.cluster->Flush().ok());
  ASSERT_TRUE(job->Leave().ok());
  EXPECT_EQ(rows_, Client::Rows(7));
  EXPECT_EQ(client_.Pull(), Client::Rows(3));
}

TEST_F(ClientSlipTest, GradientsOfAPassedClockFail) {
  auto job = client_.Join();
  ASSERT_TRUE(Step(*job, {.ends_step = false}).ok());
  ASSERT_TRUE(Step(*job, {}).ok());
  for (const bool ends_step : {false, true, true}) {
    const Status again = Step(*job, {.ends_step = ends_step});
    EXPECT_TRUE(Names(again, "its next step has clock 1")) << again.ToString();
    EXPECT_EQ(again.applied(), Applied::kNo);
  }
  EXPECT_TRUE(job->Push({}, {}).ok());
  const PushPart save =
      PushPart(client_.MakeTable("save"), keys_, grads_).AsAssign();
  EXPECT_TRUE(job->Push({&save, 1}, {.ends_step = false}).ok());

  ASSERT_TRUE(job->Leave("restarts").ok());
  job = client_.Join();
  EXPECT_TRUE(Names(Step(*job, {}), "passed their clock 0"));
  EXPECT_TRUE(Step(*job, {.clock = job->first_clock()}).ok());
  ASSERT_TRUE(job->Leave().ok());
  EXPECT_EQ(client_.Pull(), Client::Rows(3));
}

TEST_F(ClientSlipTest, ARefusedStepCanBeRepeatedOnce) {
  const auto job = client_.Join();
  std::vector<float> bad = grads_;
  bad[0] = NAN;
  const Status refused =
      job->Push({{PushPart(table_, keys_, bad)}}, {}).status();
  EXPECT_EQ(refused.applied(), Applied::kPartly);
  EXPECT_THAT(refused.message(), testing::HasSubstr("its shard refused"));
  const RowsPart part[] = {{table_, keys_}};
  for (const uint64_t clock : {1, 2}) {
    EXPECT_THAT(job->PullRows(part, clock, std::chrono::milliseconds(20))
                    .status()
                    .hint(),
                testing::HasSubstr("this worker itself"));
  }
  EXPECT_TRUE(Step(*job, {}).ok());
  EXPECT_EQ(job->PullRows(part, 1).value()[0], Client::Rows(1));
  EXPECT_TRUE(Names(Step(*job, {}), "passed their clock"));
}

TEST_F(ClientSlipTest, ARetryFailsIfItsGradientsMeetAnEndedShard) {
  const auto job = client_.Join();
  const std::vector<float> bad(Client::kDim, NAN);
  ASSERT_FALSE(job->Push({{PushPart(table_, {{0}}, bad)}}, {}).ok());
  const Status retried = Step(*job, {});
  EXPECT_TRUE(Names(retried, "passed their clock"));
  EXPECT_EQ(retried.applied(), Applied::kPartly);
}

TEST_F(ClientSlipTest, OnlyUnreadFailuresAreLoggedAndCounted) {
  const auto job = client_.Join();
  EXPECT_FALSE(table_.Push(keys_, Client::Rows(NAN)).ok());
  table_.PushAsync(keys_, Client::Rows(NAN)).then([](const auto&) {});
  (void)table_.PushAsync(keys_, grads_);
  (void)table_.PushAsync(keys_, Client::Rows(NAN));
  (void)table_.PushAsync(keys_, {});
  (void)job->PushAsync({{PushPart(table_, keys_, Client::Rows(NAN))}}, {});
  ASSERT_TRUE(client_.cluster->Flush().ok());
  EXPECT_EQ(client_.cluster->stats().unread_push_failures, 3U);
  EXPECT_THAT(client_.log(), testing::HasSubstr("holds a NaN"));
  EXPECT_THAT(client_.log(), testing::HasSubstr("3 pushes have failed"));
}

TEST_F(ClientSlipTest, ACloseSendsQueuedPushesWithoutTheirBorrowedArrays) {
  rows_ = grads_;
  ASSERT_TRUE(table_.Push(keys_, rows_).ok());
  servers_.Signal(0, SIGSTOP);
  for (int i = 1; i < 500; ++i) (void)table_.PushAsync(keys_, rows_);
  std::ranges::fill(rows_, 1000);
  servers_.Signal(0, SIGCONT);
  client_.cluster.reset();
  EXPECT_EQ(Client(servers_).Pull(), Client::Rows(500));
}

TEST_F(ClientSlipTest, ACloseCancelsADroppedPushThatIsTooLargeToCopy) {
  constexpr uint32_t kWide = 4096;
  const Table wide = client_.MakeTable("wide", kWide);
  const std::vector<float> large(kDroppedCopyBytesMax / sizeof(float), -1);
  const std::vector<uint64_t> same(large.size() / kWide, 0);
  ASSERT_TRUE(table_.Push(keys_, grads_).ok());
  servers_.Signal(0, SIGSTOP);
  for (size_t i = 0; i < kSessionWindow; ++i)
    (void)table_.PushAsync(keys_, grads_);
  (void)wide.PushAsync(same, large);
  // The close begins by cancelling this pull.
  table_.PullRowsAsync(keys_).then(
      [&](const auto&) { servers_.Signal(0, SIGCONT); });
  client_.cluster.reset();
  EXPECT_THAT(client_.log(), testing::HasSubstr("call Flush first"));
  EXPECT_EQ(Client(servers_).Pull(), Client::Rows(kSessionWindow + 1));
}

TEST_F(ClientSlipTest, ACloseDoesNotReadWhatAPushWithACallbackBorrowed) {
  ASSERT_TRUE(table_.Push(keys_, grads_).ok());
  servers_.Signal(0, SIGSTOP);
  std::vector<Code> codes;
  std::mutex codes_mutex;
  const auto record = [&](const Result<PushAck>& ack) {
    const std::lock_guard<std::mutex> lock(codes_mutex);
    codes.push_back(ack.status().code());
  };
  for (size_t i = 0; i < kSessionWindow; ++i)
    (void)table_.PushAsync(keys_, grads_);
  table_.PushAsync(keys_, rows_).then(record);
  table_.PushPullAsync(Client::Keys(), Client::Rows(7), Client::Keys(), rows_)
      .then(record);
  table_.PushAsync(Client::Keys(), Client::Rows(-1)).then(record);
  table_.PullRowsAsync(keys_).then(
      [&](const auto&) { servers_.Signal(0, SIGCONT); });
  client_.cluster.reset();
  EXPECT_THAT(codes, testing::UnorderedElementsAre(
                         Code::kCancelled, Code::kCancelled, Code::kOk));
  EXPECT_EQ(rows_, Client::Rows(7));
  EXPECT_EQ(Client(servers_).Pull(), Client::Rows(kSessionWindow + 2));
}

TEST_F(ClientSlipTest, ASecondReadOfAFutureFails) {
  auto first = table_.PullAsync(keys_, rows_);
  auto copy = first;
  ASSERT_TRUE(first.get().ok());
  EXPECT_TRUE(Names(first.get(), "already taken"));
  EXPECT_TRUE(Names(copy.get(), "already taken"));
}

TEST_F(ClientSlipTest, ACloseGivesUpOnASilentServerAndSaysSo) {
  Client hasty(servers_, "t", std::chrono::milliseconds(20));
  ASSERT_TRUE(hasty.table.Push(keys_, grads_).ok());
  servers_.Signal(0, SIGSTOP);
  for (int i = 0; i < 50; ++i) (void)hasty.table.PushAsync(keys_, grads_);
  hasty.cluster.reset();
  servers_.Signal(0, SIGCONT);
  EXPECT_THAT(hasty.log(), testing::HasSubstr("CANCELLED"));
  EXPECT_THAT(hasty.log(), testing::HasSubstr("50 pushes have failed"));
}

TEST_F(ClientSlipTest, HandlesThatOutliveTheClusterNameTheCause) {
  const auto job = client_.Join();
  client_.cluster.reset();
  RowBatch batch;
  for (const Status& status :
       {table_.Pull(keys_, rows_), table_.Push(keys_, grads_).status(),
        table_.Read(keys_).status(), table_.Scan().Next(batch).status(),
        table_.TopK(grads_, 1).status(), Step(*job, {}),
        job->PullRows({{RowsPart(KeyPlan(table_, keys_))}}, 0).status(),
        job->Barrier("b", {}), job->Describe().status(), job->Leave()}) {
    EXPECT_TRUE(Names(status, "has been destroyed")) << status.ToString();
  }
}

TEST_F(ClientSlipTest, ACallbackMayStartCallsButNotWaitForThem) {
  std::vector<Status> refused;
  table_.PullRowsAsync(keys_).then([&](const auto&) {
    refused = {table_.Push(keys_, grads_).status(), table_.Pull(keys_, rows_),
               client_.cluster->Flush(),
               client_.cluster->ListTables().status()};
    (void)table_.PushAsync(keys_, grads_);
    servers_.Signal(0, SIGSTOP);
    refused.push_back(table_.PullAsync(keys_, rows_).get());
    servers_.Signal(0, SIGCONT);
  });
  ASSERT_TRUE(client_.cluster->Flush().ok());
  ASSERT_TRUE(client_.cluster->Flush().ok());  // for the callback's push
  ASSERT_EQ(refused.size(), 5U);
  for (const Status& status : refused) {
    EXPECT_TRUE(Names(status, "callback")) << status.ToString();
  }
  EXPECT_EQ(rows_, Client::Rows(7));
  EXPECT_EQ(client_.Pull(), Client::Rows(1));
}

TEST_F(ClientSlipTest, AForkedChildGetsErrorsAndDoesNotDisturbItsParent) {
  auto job = client_.Join();
  auto pending = job->PullRowsAsync({{RowsPart(table_, keys_)}}, 1);
  const pid_t child = fork();
  if (child == 0) {
    int wrong = 0;
    for (const Status& status :
         {pending.get().status(),
          table_.PushAsync(keys_, grads_).get().status(), Step(*job, {}),
          job->Leave(), client_.cluster->Flush(),
          client_.cluster->ListTables().status(),
          Cluster::Connect().status()}) {
      wrong += !Names(status, "fork");
    }
    job.reset();
    client_.cluster.reset();
    _exit(wrong);
  }
  int outcome = -1;
  ASSERT_EQ(waitpid(child, &outcome, 0), child);
  EXPECT_EQ(outcome, 0);
  EXPECT_TRUE(Step(*job, {}).ok());
  EXPECT_EQ(pending.get().value()[0], Client::Rows(1));
}

}  // namespace
}  // namespace paramo
