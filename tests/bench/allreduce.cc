// allreduce: the CPU ring beside PyTorch's Gloo backend, both over loopback
// TCP. Each rank is a process that reads "BYTES CALLS" lines from stdin, makes
// that many in-place calls, and writes the seconds as a double to descriptor 3.
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <iostream>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/status.h"
#include "paramo/group.h"
#include "tests/bench/bench.h"
#include "tests/bench/machine.h"

namespace paramo::bench {
namespace {

constexpr char kGlooRank[] = R"(
import os, struct, sys, time
os.environ["GLOO_SOCKET_IFNAME"] = "lo"
import torch, torch.distributed as dist
torch.set_num_threads(1)
dist.init_process_group("gloo", "file://" + sys.argv[1],
                        world_size=int(sys.argv[2]), rank=int(sys.argv[3]))
for line in sys.stdin:
    size, calls = map(int, line.split())
    values = torch.zeros(size // 4)
    dist.all_reduce(values)
    start = time.monotonic()
    for _ in range(calls):
        dist.all_reduce(values)
    os.write(3, struct.pack("d", time.monotonic() - start))
)";

// The processes of one group. The destructor kills them.
class Ranks {
 public:
  // Runs `command SIZE RANK` for each rank, and waits until they work.
  absl::Status Start(Lab& lab, const std::vector<std::string>& command,
                     int size) {
    PARAMO_ASSIGN_OR_RETURN(const std::string directory, lab.Directory());
    for (int rank = 0; rank < size; ++rank) {
      PARAMO_ASSIGN_OR_RETURN(cli::Pipe requests, cli::Pipe::Make());
      PARAMO_ASSIGN_OR_RETURN(cli::Pipe results, cli::Pipe::Make());
      cli::ProcessOptions options = {
          .name = absl::StrCat("rank ", rank),
          .argv = command,
          .log_file = absl::StrCat(directory, "/rank-", rank, ".log"),
          .inherited_fd = results.write.get(),
          .stdin_fd = requests.read.get()};
      options.argv.push_back(absl::StrCat(size));
      options.argv.push_back(absl::StrCat(rank));
      PARAMO_ASSIGN_OR_RETURN(auto process, cli::Process::Start(options));
      pids_.push_back(process->pid());
      lab.Include(process->pid());
      ranks_.push_back({std::move(process), std::move(requests.write),
                        std::move(results.read)});
    }
    return Time(sizeof(float), 1).status();
  }

  absl::StatusOr<Sample> Run(size_t bytes, absl::Duration time) {
    PARAMO_ASSIGN_OR_RETURN(const double two_calls, Time(bytes, 2));
    const auto calls =
        static_cast<size_t>(2 + 2 * absl::ToDoubleSeconds(time) / two_calls);
    const double cpu = CpuSeconds(pids_);
    PARAMO_ASSIGN_OR_RETURN(const double seconds, Time(bytes, calls));
    return Sample{.seconds = seconds,
                  .cpu_seconds = CpuSeconds(pids_) - cpu,
                  .messages = static_cast<double>(calls),
                  .bytes = static_cast<double>(calls * bytes)};
  }

 private:
  struct Rank {
    std::unique_ptr<cli::Process> process;
    cli::OwnedFd requests;
    cli::OwnedFd results;
  };

  // The seconds of the slowest rank.
  absl::StatusOr<double> Time(size_t bytes, size_t calls) {
    for (Rank& rank : ranks_)
      dprintf(rank.requests.get(), "%zu %zu\n", bytes, calls);
    double slowest = 0;
    for (Rank& rank : ranks_) {
      double seconds = 0;
      if (read(rank.results.get(), &seconds, sizeof seconds) !=
          sizeof seconds) {
        return absl::UnavailableError(
            absl::StrCat(rank.process->name(), " failed:\n",
                         cli::LogTail(rank.process->log_file(), 1)));
      }
      slowest = std::max(slowest, seconds);
    }
    return slowest;
  }

  std::vector<Rank> ranks_;
  std::vector<pid_t> pids_;
};

class AllReduceBench final : public Bench {
 public:
  void Declare(Config& config) override {
    config.Int("ranks", ranks_, {2, 64}, "the number of processes")
        .Default("2, then 4");
    config.Text("python", python_, "a Python that has PyTorch, for Gloo")
        .Unit("PROGRAM");
  }

  absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) override {
    PARAMO_ASSIGN_OR_RETURN(BenchCluster * cluster,
                            lab.StartCluster(/*servers=*/1));
    PARAMO_ASSIGN_OR_RETURN(const auto self,
                            cli::SiblingBinary("paramo-bench"));
    PARAMO_ASSIGN_OR_RETURN(const std::string directory, lab.Directory());
    if (smoke && ranks_ == 0) ranks_ = 2;
    for (const int size :
         ranks_ > 0 ? std::vector{ranks_} : std::vector{2, 4}) {
      // Shared by the subjects of all tensor sizes.
      const auto ring = std::make_shared<Ranks>();
      auto gloo = std::make_shared<Ranks>();
      PARAMO_RETURN_IF_ERROR(
          ring->Start(lab, {self, "--ring-rank", cluster->address()}, size));
      const absl::Status status =
          gloo->Start(lab,
                      {"/usr/bin/env", python_, "-c", kGlooRank,
                       absl::StrCat(directory, "/gloo-", size)},
                      size);
      if (!status.ok()) {
        std::cerr << "allreduce: no comparison with Gloo (see --python): "
                  << status.message() << "\n";
        gloo = nullptr;
      }
      for (size_t mib = 1; mib <= (smoke ? 4 : 64); mib *= 4) {
        Line line;
        line.unit = Unit::kGigabytes;
        line.subject =
            plan.Add({absl::StrCat(size, " ranks, ", mib, " MiB"),
                      std::bind_front(&Ranks::Run, ring, mib << 20)});
        if (gloo == nullptr) {
          plan.Show(line);
          continue;
        }
        const size_t floor =
            plan.Add({"Gloo", std::bind_front(&Ranks::Run, gloo, mib << 20)});
        plan.Compare(line.subject, floor, line.unit, AtLeast(1), "All-reduce");
      }
    }
    return absl::OkStatus();
  }

 private:
  int ranks_ = 0;
  std::string python_ = "python3";
};

Status ServeRequests(const std::string& address, uint32_t size) {
  ConnectOptions options;
  options.addresses = address;
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, Cluster::Connect(options));
  PARAMO_ASSIGN_OR_RETURN(
      const auto group,
      Group::Join(*cluster,
                  {.name = absl::StrCat("bench-", size), .size = size}));
  for (size_t bytes = 0, calls = 0; std::cin >> bytes >> calls;) {
    std::vector<float> values(bytes / sizeof(float));
    PARAMO_RETURN_IF_ERROR(group->AllReduce(values, values, ReduceOp::kSum));
    const absl::Time start = absl::Now();
    for (size_t call = 0; call < calls; ++call) {
      PARAMO_RETURN_IF_ERROR(group->AllReduce(values, values, ReduceOp::kSum));
    }
    const double seconds = absl::ToDoubleSeconds(absl::Now() - start);
    if (write(cli::kInheritedFd, &seconds, sizeof seconds) < 0) break;
  }
  return {};
}

}  // namespace

std::unique_ptr<Bench> MakeAllReduceBench() {
  return std::make_unique<AllReduceBench>();
}

int RunRingRank(const std::vector<std::string>& args) {
  uint32_t size = 0;
  if (args.size() != 3 || !absl::SimpleAtoi(args[1], &size)) return kExitUsage;
  const Status status = ServeRequests(args[0], size);
  if (!status.ok()) std::cerr << status.message() << "\n";
  return status.ok() ? kExitOk : kExitFailure;
}

}  // namespace paramo::bench
