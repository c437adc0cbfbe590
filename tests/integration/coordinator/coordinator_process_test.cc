// The process paramo-coordinator: how it starts, says so, stops, and what a
// kill -9 leaves.
#include <signal.h>

#include <filesystem>

#include "gmock/gmock.h"
#include "tests/integration/coordinator/coordinator_testing.h"
#include "tests/kit/daemon.h"
#include "tests/kit/files.h"
#include "tests/kit/program.h"
#include "tests/paths.h"

namespace paramo {
namespace {

using testing::HasSubstr;
using testing::StartsWith;

class ProcessTest : public testing::Test {
 protected:
  std::string Path(const std::string& name) const {
    return dir_.path() + "/" + name;
  }
  std::string Read(const std::string& name) const {
    return test::ReadWholeFile(Path(name));
  }
  // Starts it with stdout in the file "out" and stderr in "err".
  std::unique_ptr<cli::Process> Spawn(std::vector<std::string> args) const {
    args.insert(args.begin(), {"-c", R"(exec "$@" >"$0")", Path("out"),
                               test::ProgramPath("paramo-coordinator")});
    std::filesystem::remove(Path("err"));
    return test::StartBinary("/bin/sh", args, Path("err"));
  }
  std::string RunToEnd(std::vector<std::string> args) const {
    const auto process = Spawn(std::move(args));
    process->WaitFor(kHangLimit);
    return process->Outcome();
  }
  void StartDaemon() {
    daemon_.Start({"--listen", "127.0.0.1:0", "--data-dir", Path("data")});
    daemon_.AwaitReady();
  }
  static uint64_t ClusterId(const std::string& address) {
    auto stub = v1::Cluster::NewStub(MakeControlChannel(address));
    grpc::ClientContext context;
    context.set_wait_for_ready(true);
    context.set_deadline(std::chrono::system_clock::now() +
                         std::chrono::seconds(20));
    v1::WatchRequest request;
    request.set_once(true);
    auto reader = stub->Watch(&context, request);
    v1::ClusterState state;
    EXPECT_TRUE(reader->Read(&state));
    reader->Finish();
    return state.cluster_id();
  }

  const test::TempDir dir_;
  test::Daemon daemon_{"paramo-coordinator", Path("coordinator")};
};

TEST_F(ProcessTest, SaysWhereItListensAndStopsOnSigterm) {
  const auto process = Spawn({"--listen", "127.0.0.1:0", "--data-dir",
                              Path("data"), "--ready-file", Path("ready")});
  const auto address = test::AwaitAddress(*process, Path("ready"));
  ASSERT_TRUE(address.ok()) << address.status();
  EXPECT_THAT(Read("ready"), StartsWith("address=127.0.0.1:"));
  EXPECT_NE(ClusterId(*address), 0u);
  process->Stop(kHangLimit);
  EXPECT_EQ(process->Outcome(), "exit status 0") << Read("err");
  EXPECT_EQ(Read("out"), "listening on " + *address + "\n");
  EXPECT_FALSE(std::filesystem::exists(Path("ready")));
}

TEST_F(ProcessTest, IsTheSameClusterAfterKillMinusNine) {
  StartDaemon();
  uint64_t id = ClusterId(daemon_.address());
  EXPECT_EQ(daemon_.Stop(SIGKILL), "killed by signal 9 (Killed)");
  StartDaemon();
  EXPECT_EQ(ClusterId(daemon_.address()), id);
  EXPECT_EQ(daemon_.Stop(SIGINT), "exit status 0");
}

TEST_F(ProcessTest, StopsWhenItsParentIsGone) {
  StartDaemon();
  EXPECT_EQ(daemon_.CloseParentFd(), "exit status 0") << daemon_.ReadLog();
}

TEST_F(ProcessTest, BadSettingsEndWithAStatusAndAReason) {
  EXPECT_EQ(RunToEnd({"--data-dirr", "x"}), "exit status 2");
  EXPECT_THAT(Read("err"), HasSubstr("--data-dir"));
  EXPECT_NE(RunToEnd({"--data-dir", Path("data"), "--shards", "3", "--listen",
                      "127.0.0.1:0"}),
            "exit status 0");
  EXPECT_THAT(Read("err"), HasSubstr("power of two"));
  EXPECT_NE(RunToEnd({}), "exit status 0");
  EXPECT_THAT(Read("err"), HasSubstr("--data-dir"));
}

}  // namespace
}  // namespace paramo
