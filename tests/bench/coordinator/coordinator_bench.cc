// Drives a real paramo-coordinator with simulated servers and workers, and
// prints what each phase costs it. docs/operate/sizing.md interprets the
// figures.
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <deque>
#include <filesystem>
#include <fstream>

#include "client/cli/local/process.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/config/config.h"
#include "common/transport/tune.h"
#include "tests/bench/coordinator/peers.h"

namespace paramo::bench {
namespace {

constexpr absl::Duration kPhaseTimeout = absl::Minutes(1);

struct Options {
  uint32_t servers = 100;
  uint32_t workers = 400;
  uint32_t shards = 512;
  std::string failure_timeout = "3s";
  absl::Duration idle = absl::Seconds(4);
};

class Driver {
 public:
  explicit Driver(Options options) : options_(std::move(options)) {}

  absl::Status Run(const std::string& dir) {
    PARAMO_RETURN_IF_ERROR(StartCoordinator(dir));
    std::printf("%-16s %8s %8s %12s\n", "phase", "wall s", "CPU s",
                "sent bytes");
    Phase("start servers", [&] { StartServers(); });
    Phase("idle servers", [&] { Idle(); });
    Phase("connect workers", [&] { ConnectWorkers(); });
    Phase("all join", [&] { OnAllWorkers([](auto& w) { w.Join("bench"); }); });
    Phase("all lease data", [&] { OnAllWorkers(&SimulatedWorker::Lease); });
    Phase("barrier", [&] { OnAllWorkers(&SimulatedWorker::Barrier); });
    Phase("idle job", [&] { Idle(); });
    Phase("create table", [&] { CreateTable(); });
    Phase("failover", [&] { FailOver(); });
    if (network_.error.empty()) PrintSizes();
    coordinator_.reset();
    return network_.error.empty() ? absl::OkStatus()
                                  : absl::UnavailableError(network_.error);
  }

 private:
  absl::Status StartCoordinator(const std::string& dir) {
    PARAMO_ASSIGN_OR_RETURN(const std::string binary,
                            cli::SiblingBinary("paramo-coordinator"));
    PARAMO_ASSIGN_OR_RETURN(lifeline_, cli::Pipe::Make());
    cli::ProcessOptions process;
    process.log_file = dir + "/log";
    process.inherited_fd = lifeline_.read.get();
    process.argv = {binary,
                    "--listen=127.0.0.1:0",
                    "--data-dir=" + dir + "/data",
                    "--ready-file=" + dir + "/ready",
                    "--failure-timeout=" + options_.failure_timeout,
                    "--restart-grace=0s",
                    absl::StrCat("--parent-fd=", cli::kInheritedFd),

                    absl::StrCat("--servers=", options_.servers),
                    absl::StrCat("--shards=", options_.shards)};
    PARAMO_ASSIGN_OR_RETURN(coordinator_, cli::Process::Start(process));
    std::string line;
    while (!std::getline(std::ifstream(dir + "/ready"), line)) {
      if (coordinator_->WaitFor(absl::Milliseconds(10))) {
        return absl::FailedPreconditionError(cli::LogTail(process.log_file));
      }
    }
    network_.port =
        static_cast<uint16_t>(std::stoi(line.substr(line.find(':') + 1)));
    admin_ = std::make_unique<Connection>(network_);
    return absl::OkStatus();
  }

  double CpuSeconds() const {
    clockid_t clock = {};
    timespec time = {};
    if (clock_getcpuclockid(coordinator_->pid(), &clock) == 0) {
      clock_gettime(clock, &time);
    }
    return absl::ToDoubleSeconds(absl::DurationFromTimespec(time));
  }

  void Phase(const char* name, const std::function<void()>& run) {
    if (!network_.error.empty()) return;
    const absl::Time start = absl::Now();
    const double cpu = CpuSeconds();
    network_.received_bytes = 0;
    run();
    std::printf("%-16s %8.3f %8.3f %12zu%s\n", name,
                absl::ToDoubleSeconds(absl::Now() - start), CpuSeconds() - cpu,
                network_.received_bytes,
                network_.error.empty() ? "" : " FAILED");
    std::fflush(stdout);
  }

  void PrintSizes() const {
    std::printf("whole state: %zu bytes\n",
                servers_.back().state()->state_bytes);
    std::ifstream status(
        absl::StrCat("/proc/", coordinator_->pid(), "/status"));
    for (std::string line; std::getline(status, line);) {
      if (line.starts_with("VmHWM")) std::puts(line.c_str());
    }
  }

  void Await(const std::function<bool()>& done) {
    if (!network_.loop.RunUntil(
            [&] { return !network_.error.empty() || done(); }, kPhaseTimeout)) {
      network_.error = "the phase timed out";
    }
  }
  void Idle() {
    network_.loop.RunUntil([] { return false; }, options_.idle);
  }

  // Waits until every server knows a primary other than `dead` for every shard.
  void AwaitPrimaries(uint32_t dead) {
    for (const SimulatedServer& server : servers_) {
      Await([&] {
        const Decoded* state = server.state();
        return state != nullptr && !state->led.contains(0) &&
               !state->led.contains(dead);
      });
    }
  }

  void OnAllWorkers(const std::function<void(SimulatedWorker&)>& start) {
    for (SimulatedWorker& worker : workers_) start(worker);
    for (const SimulatedWorker& worker : workers_) {
      Await([&] { return !worker.busy(); });
    }
  }

  void StartServers() {
    for (uint32_t id = 1; id <= options_.servers; ++id) {
      servers_.emplace_back(network_, cache_, id);
      Await([&] { return servers_.back().registered(); });
    }
    for (SimulatedServer& server : servers_) server.Watch();
    AwaitPrimaries(0);
  }

  void ConnectWorkers() {
    v1::CreateJobRequest request;
    v1::JobSpec& spec = *request.mutable_spec();
    spec.set_name("bench");
    spec.mutable_sync()->set_kind(v1::Sync::BSP);
    spec.set_workers(options_.workers);
    spec.set_epochs(1);
    spec.set_examples(uint64_t{1} << 30);
    spec.set_batch(256);
    spec.set_batches_per_data_shard(64);
    spec.set_lease_ms(60000);
    bool created = false;
    admin_->Call<v1::CreateJobReply>("CreateJob", request,
                                     [&](const auto&) { created = true; });
    Await([&] { return created; });
    // The client's interval under that lease.
    const auto interval = absl::Milliseconds(std::max(250U, options_.workers));
    while (workers_.size() < options_.workers) {
      workers_.emplace_back(network_, interval);
      constexpr size_t kAtOnce = 64;  // within the listen backlog
      if (workers_.size() % kAtOnce == 0) OnAllWorkers([](auto&) {});
    }
    OnAllWorkers([](auto&) {});
  }

  void CreateTable() {
    v1::CreateTableRequest request;
    request.mutable_spec()->set_name("bench");
    request.mutable_spec()->set_dim(16);
    request.mutable_spec()->mutable_rule()->set_name("sgd");
    bool created = false;
    admin_->Call<v1::CreateTableReply>("CreateTable", request,
                                       [&](const auto&) { created = true; });
    OnAllWorkers(&SimulatedWorker::ExpectState);
    Await([&] { return created; });
  }

  void FailOver() {
    servers_.front().Crash();
    AwaitPrimaries(/*dead=*/1);
  }

  const Options options_;
  cli::Pipe lifeline_{cli::OwnedFd(), cli::OwnedFd()};
  std::unique_ptr<cli::Process> coordinator_;
  Connection::Network network_;
  Decoded::Cache cache_;
  std::unique_ptr<Connection> admin_;
  std::deque<SimulatedServer> servers_;
  std::deque<SimulatedWorker> workers_;
};

int Main(int argc, char** argv) {
  Options options;
  Config config("coordinator_bench",
                "measures a coordinator in a large cluster");
  config.Int("servers", options.servers, {3, kServersMax}, "simulated servers");
  config.Int("workers", options.workers, {1, kWorkersPerJobMax},
             "simulated workers");
  config.Int("shards", options.shards, {1, kShardsMax}, "a power of two");
  config.Text("failure-timeout", options.failure_timeout, "of the coordinator");
  config.Duration("idle", options.idle, {}, "length of the idle phases");
  if (auto status = config.ParseMain(argc, argv)) return *status;
  TuneProcess();
  std::string dir =
      std::filesystem::temp_directory_path() / "paramo-bench-XXXXXX";
  PARAMO_CHECK(mkdtemp(dir.data()) != nullptr);
  Driver driver(options);
  const absl::Status status = driver.Run(dir);
  if (!status.ok()) std::fprintf(stderr, "%s\n", ToString(status).c_str());
  std::filesystem::remove_all(dir);
  std::fflush(stdout);
  std::_Exit(status.ok() ? 0 : 1);  // thousands of calls are still open
}

}  // namespace
}  // namespace paramo::bench

int main(int argc, char** argv) { return paramo::bench::Main(argc, argv); }
