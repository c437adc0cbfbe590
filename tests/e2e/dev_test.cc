// `paramo dev`: a cluster that leaves only its tables behind, however it ends.
#include <arpa/inet.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <signal.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "nlohmann/json.hpp"
#include "paramo/cluster.h"
#include "paramo/v1/cluster.pb.h"
#include "tests/hang_limit.h"
#include "tests/integration/cluster/harness.h"
#include "tests/integration/cluster/settling.h"

namespace paramo::test {
namespace {

sockaddr_in LoopbackOf(const std::string& address) {
  sockaddr_in to = {};
  to.sin_family = AF_INET;
  to.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  to.sin_port = htons(
      static_cast<uint16_t>(std::stoi(address.substr(address.rfind(':') + 1))));
  return to;
}

bool IsPortFree(const std::string& address) {
  const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  sockaddr_in own = LoopbackOf(address);
  const bool bound =
      bind(fd, reinterpret_cast<sockaddr*>(&own), sizeof own) == 0;
  close(fd);
  return bound;
}

bool Listens(const std::string& address) {
  const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  sockaddr_in to = LoopbackOf(address);
  const bool connected =
      connect(fd, reinterpret_cast<sockaddr*>(&to), sizeof to) == 0;
  close(fd);
  return connected;
}

class DevTest : public ::testing::Test {
 protected:
  void Start(const std::vector<std::string>& args = {}) {
    std::vector<std::string> all = {"dev", "--output", "json"};
    all.insert(all.end(), args.begin(), args.end());
    const std::string log = logs_.path() + "/dev.log";
    dev_ = StartBinary("paramo", all, log,
                       {"TMPDIR=" + tmp_.path(), "PARAMO_BALANCE_AFTER=0s"});
    ASSERT_TRUE(WaitUntil([&] {
      up_ = nlohmann::json::parse(ReadWholeFile(log), nullptr, false);
      return up_.is_object();
    })) << ReadWholeFile(log);
    EXPECT_FALSE(std::filesystem::is_empty(tmp_.path()));
    for (const auto& process : up_["processes"]) {
      EXPECT_TRUE(ProcessExists(process["pid"])) << process;
      EXPECT_TRUE(Listens(process["address"])) << process;
    }
  }

  std::unique_ptr<Cluster> Connect() {
    ConnectOptions options;
    options.addresses = up_["address"];
    auto cluster = Cluster::Connect(options);
    EXPECT_TRUE(cluster.ok()) << cluster.status().ToString();
    return *std::move(cluster);
  }
  // Minus the number of pushes so far.
  static float PushOnce(Cluster& cluster) {
    TableSpec spec;
    spec.name = "kept";
    spec.dim = 1;
    spec.rule = {"sgd", {{"lr", 1.0}}};
    auto table = cluster.CreateTable(spec);
    EXPECT_TRUE(table.ok()) << table.status().ToString();
    const std::vector<uint64_t> keys = {1};
    const std::vector<float> one = {1};
    std::vector<float> row(1);
    auto ack = table->PushPull(keys, one, keys, row);
    EXPECT_TRUE(ack.ok()) << ack.status().ToString();
    return row[0];
  }

  // Removes the directory that `paramo dev` has kept, once nothing writes
  // there.
  void ExpectOnlyDataLeft() {
    for (const auto& process : up_["processes"]) {
      EXPECT_TRUE(WaitUntil([&] { return !ProcessExists(process["pid"]); }));
    }
    EXPECT_GT(std::filesystem::remove_all(up_["dir"].get<std::string>()), 0u);
    ExpectNothingLeft();
  }

  void ExpectNothingLeft() {
    EXPECT_TRUE(WaitUntil([&] {
      for (const auto& process : up_["processes"]) {
        if (ProcessExists(process["pid"])) return false;
      }
      return std::filesystem::is_empty(tmp_.path());
    }));
    for (const auto& process : up_["processes"]) {
      EXPECT_FALSE(Listens(process["address"])) << process;
      EXPECT_FALSE(Listens(process["metrics"])) << process;
    }
  }

  const TempDir logs_;
  const TempDir tmp_;  // its TMPDIR
  std::unique_ptr<cli::Process> dev_;
  nlohmann::json up_;
};

TEST_F(DevTest, GivesAClusterAndLeavesNothingOnCtrlC) {
  Start();
  EXPECT_EQ(up_["processes"].size(), 4u);
  const Peer coordinator(up_["address"].get<std::string>());
  auto state = coordinator.State();
  ASSERT_TRUE(state.ok()) << state.status();
  EXPECT_EQ(state->servers_size(), 3);
  dev_->Signal(SIGINT);
  ASSERT_TRUE(dev_->WaitFor(kHangLimit));
  EXPECT_EQ(dev_->Outcome(), "exit status 0");
  ExpectNothingLeft();
}

TEST_F(DevTest, LeavesOnlyItsDataWhenItIsKilled) {
  Start({"--servers", "2"});
  dev_->Signal(SIGKILL);
  ASSERT_TRUE(dev_->WaitFor(kHangLimit));
  ExpectOnlyDataLeft();
}

TEST_F(DevTest, LeavesNothingWhenItsTerminalGoesAway) {
  Start({"--servers", "1"});
  dev_->Signal(SIGHUP);
  ASSERT_TRUE(dev_->WaitFor(kHangLimit));
  ExpectNothingLeft();
}

TEST_F(DevTest, WhatIsKilledStartsAgain) {
  Start({"--servers", "2"});
  const std::unique_ptr<Cluster> cluster = Connect();
  float pushes = 0;
  const Peer coordinator(up_["address"].get<std::string>());
  for (const auto& process : up_["processes"]) {  // the coordinator too
    ASSERT_EQ(kill(process["pid"].get<int>(), SIGKILL), 0);
    ASSERT_EQ(PushOnce(*cluster), -++pushes)
        << ReadWholeFile(logs_.path() + "/dev.log");
    EXPECT_TRUE(WaitUntil([&] { return Listens(process["address"]); }));
    ASSERT_EQ(Settle(coordinator, {.servers = 2}), absl::OkStatus());
  }
  dev_->Signal(SIGINT);
  ASSERT_TRUE(dev_->WaitFor(kHangLimit));
  EXPECT_EQ(dev_->Outcome(), "exit status 0");
  ExpectOnlyDataLeft();
}

// Otherwise another program could take a port before the restart.
TEST_F(DevTest, KeepsThePortsOfAKilledServer) {
  Start({"--servers", "1"});
  const auto& server = up_["processes"][1];
  dev_->Signal(SIGSTOP);
  siginfo_t stopped = {};
  ASSERT_EQ(waitid(P_PID, dev_->pid(), &stopped, WSTOPPED), 0);
  ASSERT_EQ(kill(server["pid"].get<int>(), SIGKILL), 0);
  for (const char* port : {"address", "metrics"}) {
    EXPECT_TRUE(WaitUntil([&] { return !Listens(server[port]); }));
    EXPECT_FALSE(IsPortFree(server[port])) << port;
  }
  dev_->Signal(SIGKILL);
  ASSERT_TRUE(dev_->WaitFor(kHangLimit));
  ExpectOnlyDataLeft();
}

TEST_F(DevTest, EndsWithAReasonWhenAServerFails) {
  const TempDir kept;
  Start({"--servers", "2", "--dir", kept.path()});
  const std::string data = kept.path() + "/server-1";
  std::filesystem::rename(data, data + ".gone");
  std::ofstream(data) << "no directory";
  ASSERT_EQ(kill(up_["processes"][1]["pid"].get<int>(), SIGKILL), 0);
  ASSERT_TRUE(dev_->WaitFor(kHangLimit));
  EXPECT_EQ(dev_->Outcome(), "exit status 1");
  EXPECT_THAT(ReadWholeFile(logs_.path() + "/dev.log"),
              ::testing::HasSubstr("server-1 ended by itself (exit status "));
  ExpectNothingLeft();
}

TEST_F(DevTest, TheShardsOfAFolderAreTaken) {
  const TempDir kept;
  const auto shards = [&] {
    const auto state = Peer(up_["address"].get<std::string>()).State();
    EXPECT_TRUE(state.ok()) << state.status();
    dev_->Signal(SIGTERM);
    EXPECT_TRUE(dev_->WaitFor(kHangLimit));
    std::filesystem::remove(logs_.path() + "/dev.log");
    return state.ok() ? state->shards_size() : 0;
  };
  Start({"--servers", "1", "--dir", kept.path(), "--shards", "4"});
  EXPECT_EQ(shards(), 4);
  Start({"--servers", "1", "--dir", kept.path()});
  EXPECT_EQ(shards(), 4);
  Start({"--servers", "1"});
  EXPECT_EQ(shards(), 8);
}

// A server that is killed loses what only its memory has.
TEST_F(DevTest, ServersWithAFolderMayStoreTheirRowsUnlessItIsToldAgain) {
  const TempDir kept;
  for (const bool told_again : {false, true}) {
    Start({"--servers", "1", "--dir", kept.path()});
    const pid_t server = up_["processes"][1]["pid"].get<int>();
    Freeze(server);  // the slowest of all
    dev_->Signal(SIGINT);
    const std::string log = logs_.path() + "/dev.log";
    EXPECT_TRUE(WaitUntil([&] {
      return absl::StrContains(ReadWholeFile(log), "may take up to 2m30s");
    })) << ReadWholeFile(log);
    if (told_again) {
      dev_->Signal(SIGINT);
    } else {
      ASSERT_EQ(kill(server, SIGCONT), 0);
    }
    ASSERT_TRUE(dev_->WaitFor(kHangLimit));
    EXPECT_EQ(dev_->Outcome(), "exit status 0");
    EXPECT_THAT(ReadWholeFile(kept.path() + "/server-1/PARAMO"),
                ::testing::HasSubstr(told_again ? "clean no" : "clean yes"));
    ExpectNothingLeft();
    std::filesystem::remove(log);
  }
}

TEST_F(DevTest, KeepsItsDataInAFolderThatIsNamed) {
  const TempDir kept;
  for (const float expected : {-1.0f, -2.0f}) {
    Start({"--servers", "2", "--dir", kept.path()});
    EXPECT_EQ(PushOnce(*Connect()), expected);
    dev_->Signal(SIGTERM);
    ASSERT_TRUE(dev_->WaitFor(kHangLimit));
    EXPECT_EQ(dev_->Outcome(), "exit status 0");
    ExpectNothingLeft();
    std::filesystem::remove(logs_.path() + "/dev.log");
  }
}

}  // namespace
}  // namespace paramo::test
