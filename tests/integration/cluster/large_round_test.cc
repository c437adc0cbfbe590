// Rounds of a model whose gradients do not fit the servers' memory for
// requests, while servers are killed.
#include <gtest/gtest.h>
#include <signal.h>

#include <algorithm>
#include <atomic>
#include <memory>
#include <optional>
#include <thread>

#include "paramo/job.h"
#include "tests/integration/cluster/harness.h"

namespace paramo::test {
namespace {

constexpr int kWorkers = 3;
constexpr int kSteps = 4;
constexpr uint64_t kValues = 5'000'000;  // 20 MB, of each worker

// One worker of the job, with a connection of its own.
class Worker {
 public:
  Worker(std::unique_ptr<Cluster> client, float grad)
      : client_(std::move(client)), grads_(kValues, grad) {
    TableSpec table;
    table.name = "model";
    table.shape = {static_cast<int64_t>(kValues)};
    table.rule = {"sgd", {{"lr", 1.0}}};
    auto tensor = client_->CreateTensor(table);
    EXPECT_TRUE(tensor.ok()) << tensor.status().ToString();
    tensor_ = *tensor;
    JobSpec job;
    job.name = "large";
    job.sync = Sync::kBsp;
    job.workers = kWorkers;
    job.epochs = job.examples = job.batch = job.batches_per_data_shard = 1;
    const auto created = client_->CreateJob(job);
    EXPECT_TRUE(created.ok()) << created.status().ToString();
    auto joined = Job::Join(*client_, job.name);
    EXPECT_TRUE(joined.ok()) << joined.status().ToString();
    job_ = *std::move(joined);
  }

  // Takes step `step`, and sees what the steps before it have made.
  void Step(int step, float expected) {
    std::vector<float> values(kValues);
    const uint64_t clock = job_->first_clock() + step;
    const std::vector<PullPart> pull = {{*tensor_, values}};
    const Status pulled = job_->Pull(pull, clock);
    ASSERT_TRUE(pulled.ok()) << pulled.ToString();
    EXPECT_TRUE(std::all_of(values.begin(), values.end(),
                            [&](float value) { return value == expected; }))
        << "step " << step;
    StepOptions options;
    options.clock = clock;
    options.examples = 1;
    const std::vector<PushPart> push = {{*tensor_, grads_}};
    const auto ack = job_->Push(push, options);
    ASSERT_TRUE(ack.ok()) << ack.status().ToString();
  }

 private:
  std::unique_ptr<Cluster> client_;
  std::vector<float> grads_;
  std::optional<Tensor> tensor_;
  std::unique_ptr<Job> job_;
};

TEST(LargeRoundTest, ClosesThoughItsGradientsDoNotFitAndServersDie) {
  TestCluster cluster({.servers = 2,
                       .replicas = 2,
                       .shards = 8,
                       .failure_timeout = kShortFailureTimeout,
                       .server_args = {"--held-bytes", "24MiB"}});
  std::vector<std::thread> threads;
  std::atomic<int> steps{0};
  for (int rank = 0; rank < kWorkers; ++rank) {
    threads.emplace_back([&steps, rank, client = cluster.Connect()]() mutable {
      Worker worker(std::move(client), static_cast<float>(3 * rank));
      for (int step = 0; step < kSteps; ++step) {
        worker.Step(step, static_cast<float>(-3 * step));  // (0 + 3 + 6) / 3
        ++steps;
      }
    });
  }
  for (int server = 0; server < 2; ++server) {
    EXPECT_TRUE(
        WaitUntil([&] { return steps >= kWorkers * (server + 1) + 1; }));
    cluster.StopServer(server, SIGKILL);
    cluster.StartServer(server);
    cluster.Settle();
  }
  for (std::thread& thread : threads) thread.join();
}

}  // namespace
}  // namespace paramo::test
