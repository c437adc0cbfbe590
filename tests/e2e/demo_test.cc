// Real training on real data, as the README promises it.
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <signal.h>

#include <algorithm>
#include <memory>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "nlohmann/json.hpp"
#include "tests/e2e/fashion.h"
#include "tests/hang_limit.h"
#include "tests/integration/cluster/harness.h"
#include "tests/kit/fault_hold.h"

namespace paramo::test {
namespace {

using ::testing::HasSubstr;

std::vector<nlohmann::json> JsonLines(const std::string& file) {
  std::vector<nlohmann::json> lines;
  for (absl::string_view line :
       absl::StrSplit(ReadWholeFile(file), '\n', absl::SkipEmpty())) {
    lines.push_back(nlohmann::json::parse(std::string(line), nullptr,
                                          /*allow_exceptions=*/false));
    EXPECT_TRUE(lines.back().is_object()) << line;
  }
  return lines;
}

// `paramo demo`, with its output and its JSON Lines in a directory.
class Demo {
 public:
  explicit Demo(const std::vector<std::string>& args,
                std::vector<std::string> environment = {}) {
    std::vector<std::string> all = {"demo", "fashion", "--json", json()};
    all.insert(all.end(), args.begin(), args.end());
    environment.push_back("TMPDIR=" + dir_.path());
    process_ = StartBinary("paramo", all, log(), environment);
  }
  std::string json() const { return dir_.path() + "/demo.json"; }
  std::string log() const { return dir_.path() + "/demo.log"; }
  std::string output() const { return ReadWholeFile(log()); }
  nlohmann::json last() const {
    const auto lines = JsonLines(json());
    return lines.empty() ? nlohmann::json() : lines.back();
  }
  void Interrupt() { process_->Signal(SIGINT); }
  std::string Finish() {
    if (!process_->WaitFor(kHangLimit)) return "did not finish";
    return process_->Outcome();
  }

 private:
  TempDir dir_;
  std::unique_ptr<cli::Process> process_;
};

void ExpectFlatResult(const nlohmann::json& result) {
  for (const char* key : {"job",
                          "sync",
                          "servers",
                          "workers",
                          "epochs",
                          "seconds",
                          "examples_per_second",
                          "metric_name",
                          "metric",
                          "reference_metric",
                          "tolerance",
                          "pushes",
                          "pulls",
                          "push_bytes",
                          "pull_bytes",
                          "pass",
                          "error",
                          "replicas",
                          "recovery_ms",
                          "acked_lost",
                          "applied_twice"}) {
    ASSERT_TRUE(result.contains(key)) << key;
    EXPECT_TRUE(result[key].is_primitive()) << key;
  }
}

// A server dies in mid-run, and nothing comes out differently.
TEST(Demo, BspTrainsLikeOneProcessThoughAServerIsKilled) {
  const TempDir data;
  CopyFashion(data, "train", 25'600);
  CopyFashion(data, "t10k", 10'000);
  const TempDir faults;
  // The job cannot end before the demo has killed a server and shown progress.
  auto hold = std::make_unique<FaultHold>(faults.path(), "worker.push.before",
                                          /*allowed=*/700);
  Demo demo({"--data", data.path(), "--epochs", "2", "--shards=4"},
            {"PARAMO_FAULT_DIR=" + faults.path()});
  EXPECT_TRUE(WaitUntil([&] {
    return absl::StrContains(demo.output(), "with signal 9") &&
           std::ranges::count(ReadWholeFile(demo.json()), '\n') >= 2;
  }));
  hold.reset();
  EXPECT_EQ(demo.Finish(), "exit status 0") << demo.output();
  const auto lines = JsonLines(demo.json());
  EXPECT_GT(lines.size(), 2u);
  ExpectFlatResult(lines.back());
  const auto& result = lines.back();
  EXPECT_EQ(result["job"], "fashion");
  EXPECT_EQ(result["sync"], "bsp");
  EXPECT_EQ(result["servers"], 3);
  EXPECT_EQ(result["workers"], 2);
  EXPECT_EQ(result["epochs"], 2);
  EXPECT_EQ(result["pass"], true);
  EXPECT_EQ(result["error"], "");
  EXPECT_GT(result["metric"], 0.84);
  EXPECT_NEAR(result["metric"], result["reference_metric"].get<double>(), 0.01);
  // 25,600 examples in batches of 64, twice; and a push has all the weights.
  EXPECT_NEAR(result["pushes"].get<double>(), 2 * 400, 10);
  EXPECT_GT(result["push_bytes"].get<double>(),
            result["pushes"].get<double>() * 4 * 235146);
  EXPECT_EQ(result["replicas"], 2);
  EXPECT_GT(result["recovery_ms"], 0);
  EXPECT_EQ(result["acked_lost"], 0);
  EXPECT_EQ(result["applied_twice"], 0);
  EXPECT_THAT(demo.output(), HasSubstr("with signal 9"));
  EXPECT_THAT(demo.output(), HasSubstr("acknowledged, 0 lost"));
  EXPECT_THAT(demo.output(), HasSubstr("\nPASS\n\nNext steps:\n"));
}

TEST(Demo, TrainsOnTheInstalledDataByDefault) {
  const TempDir faults;
  auto hold = std::make_unique<FaultHold>(faults.path(), "worker.round.ended");
  Demo demo({"--servers=1", "--workers=1", "--shards=4"},
            {"PARAMO_FAULT_DIR=" + faults.path()});
  EXPECT_GT(hold->Wait(), 0) << demo.output();
  demo.Interrupt();
  hold.reset();
  EXPECT_THAT(demo.Finish(), HasSubstr("exit status"));
  EXPECT_THAT(demo.output(), HasSubstr("interrupted"));
}

// A part of the data that is learned in few steps, because it has no pullovers
// and no shirts. One process reaches 0.92 in two epochs of 64 steps.
std::string CopyEasyFashion(const TempDir& dir) {
  CopyFashion(dir, "train", 8'192, /*left_out=*/{2, 6});
  CopyFashion(dir, "t10k", 2'000, /*left_out=*/{2, 6});
  return dir.path();
}

// The job comes to its end. Whether the verdict passes is another question: a
// death changes the batches, so the model is another one than the reference's.
void ExpectFinishedInSpiteOfADeath(const std::string& sync) {
  const TempDir data;
  const TempDir faults;
  // The two workers have 256 pushes to make.
  auto hold = std::make_unique<FaultHold>(faults.path(), "worker.push.sent",
                                          /*allowed=*/60);
  Demo demo({"--data", CopyEasyFashion(data), "--epochs=2", "--sync", sync,
             "--servers=2", "--replicas=1", "--shards=4"},
            {"PARAMO_FAULT_DIR=" + faults.path()});
  const pid_t worker = hold->Wait();
  ASSERT_GT(worker, 0) << demo.output();
  ASSERT_EQ(kill(worker, SIGKILL), 0);
  hold.reset();
  EXPECT_THAT(demo.Finish(), ::testing::AnyOf("exit status 0", "exit status 1"))
      << demo.output();
  const auto result = demo.last();
  ExpectFlatResult(result);
  EXPECT_EQ(result["error"], "") << demo.output();
  EXPECT_GT(result["metric"], 0.86);
  EXPECT_THAT(demo.output(), HasSubstr("deaths: 1"));
  EXPECT_THAT(demo.output(), HasSubstr("killed by signal 9"));
  // The demo tells its user which processes there are to kill.
  EXPECT_THAT(demo.output(),
              ::testing::ContainsRegex(absl::StrCat("started .*worker-. .pid ",
                                                    worker, ".*; kill")));
}

TEST(Demo, AsyncSurvivesAWorkerKilledInMidRun) {
  ExpectFinishedInSpiteOfADeath("async");
}

TEST(Demo, BspSurvivesAWorkerKilledInMidRun) {
  ExpectFinishedInSpiteOfADeath("bsp");
}

TEST(Demo, AFailureIsInTheJsonToo) {
  Demo demo({"--data", "/proc/none"});
  EXPECT_EQ(demo.Finish(), "exit status 1");
  const auto result = demo.last();
  ExpectFlatResult(result);
  EXPECT_EQ(result["pass"], false);
  EXPECT_THAT(result["error"].get<std::string>(), HasSubstr("/proc/none"));
}

// An epoch has 16 rounds, of four steps each.
TEST(Demo, AveragedModelsTrainLikeOneProcess) {
  const TempDir data;
  Demo demo({"--data", CopyEasyFashion(data), "--epochs=3", "--local-steps=4",
             "--servers=2", "--replicas=1", "--shards=4"});
  EXPECT_EQ(demo.Finish(), "exit status 0") << demo.output();
  const auto result = demo.last();
  ExpectFlatResult(result);
  EXPECT_EQ(result["pass"], true);
  EXPECT_EQ(result["local_steps"], 4);
  EXPECT_GT(result["metric"], 0.91);
  EXPECT_NEAR(result["metric"], result["reference_metric"].get<double>(), 0.01);
  EXPECT_NEAR(result["pushes"].get<double>(), 2 * 3 * 16, 6);
  EXPECT_THAT(demo.output(), HasSubstr("bsp, 4 local steps"));
}

}  // namespace
}  // namespace paramo::test
