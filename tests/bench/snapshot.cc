// snapshot: writing and restoring one table, and what a snapshot costs the
// pushes that run meanwhile. The store is a directory on the server's disk.
#include <unistd.h>

#include <algorithm>
#include <fstream>
#include <future>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/status.h"
#include "paramo/snapshot.h"
#include "tests/bench/bench.h"
#include "tests/bench/local_floors.h"
#include "tests/bench/machine.h"
#include "tests/bench/table_load.h"

namespace paramo::bench {
namespace {

constexpr int kInFlight = 4;
constexpr char kHeading[] = "Snapshots";
// Pushes run in slices, so that they end with the snapshot.
constexpr absl::Duration kSlice = absl::Milliseconds(100);
// Pushes per second that exercise copy-on-write without starting write-behind,
// whose buffers would count as the snapshot's.
constexpr double kLightRate = 100;

absl::Status ToAbsl(const Status& status) {
  return status.ok() ? absl::OkStatus() : absl::UnknownError(status.ToString());
}

// Resident memory of the other processes, without mapped files.
double PrivateBytes(const std::vector<pid_t>& pids) {
  double pages = 0;
  for (const pid_t pid : pids) {
    double size = 0;
    double resident = 0;
    double shared = 0;
    std::ifstream(absl::StrCat("/proc/", pid, "/statm")) >> size >> resident >>
        shared;
    if (pid != getpid()) pages += resident - shared;
  }
  return pages * getpagesize();
}

Subject Size(const std::string& name, double bytes) {
  return {name, [bytes](absl::Duration) { return Sample{.bytes = bytes}; }};
}

class SnapshotBench final : public Bench {
 public:
  SnapshotBench() { spec_.dim = 32; }

  void Declare(Config& config) override {
    config.Int("table-rows", spec_.table_rows, {1000, 1'000'000'000},
               "rows of the table; 10^7 need 7 GB of memory");
    config.Int("dim", spec_.dim, {1, 1024}, "floats of a row's value");
  }

  absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) override {
    if (smoke) spec_.table_rows = 10'000;
    PARAMO_ASSIGN_OR_RETURN(store_, lab.Directory());
    PARAMO_ASSIGN_OR_RETURN(cluster_, lab.StartCluster(/*servers=*/1));
    PARAMO_ASSIGN_OR_RETURN(pushes_, MakeRows(*cluster_, spec_, kInFlight));
    lab.Settle();
    PARAMO_ASSIGN_OR_RETURN(const double memory, MeasureMemory());
    const auto first = DescribeSnapshot("full", store_);
    PARAMO_RETURN_IF_ERROR(ToAbsl(first.status()));
    table_ = first->tables.at(0).spec.name;

    const auto add = [&](const char* name, auto run) {
      return plan.Add({name,
                       [this, run](absl::Duration) { return (this->*run)(); },
                       /*leaves_work=*/true});
    };
    const size_t write = add("write", &SnapshotBench::Write);
    const size_t delta = add("after 1 % changed", &SnapshotBench::WriteChanges);
    const size_t restore = add("restore", &SnapshotBench::Restore);
    const size_t disk =
        plan.Add(AppendFloor(store_, 1 << 20, [] { return 64 << 20; }));
    const size_t during = add("push meanwhile", &SnapshotBench::PushMeanwhile);
    const size_t alone = add("push alone", &SnapshotBench::PushAlone);
    const size_t extra = plan.Add(Size("extra memory", memory));
    const size_t size =
        plan.Add(Size("table", static_cast<double>(first->bytes)));
    plan.Compare(write, disk, Unit::kGigabytes, AtLeast(0.5), kHeading);
    plan.Compare(restore, disk, Unit::kGigabytes, AtLeast(0.5), kHeading);
    plan.Compare(during, alone, Unit::kRows, AtLeast(0.7), kHeading);
    plan.Compare(extra, size, Unit::kMegabytes, AtMost(0.1), kHeading);
    plan.Compare(delta, size, Unit::kMegabytes, AtMost(0.03), kHeading);
    Line pause;
    pause.name = "pause for the cut";
    pause.unit = Unit::kP50;
    pause.subject = during;
    plan.Show(pause);
    return absl::OkStatus();
  }

 private:
  // The sample's latency is the pause for the cut.
  absl::StatusOr<Sample> Take(const std::string& name,
                              const CreateSnapshotOptions& options) {
    const double cpu = CpuSeconds(cluster_->pids());
    const auto taken =
        CreateSnapshot(cluster_->client(), name, store_, options);
    PARAMO_RETURN_IF_ERROR(ToAbsl(taken.status()));
    return Sample{.seconds = taken->seconds,
                  .cpu_seconds = CpuSeconds(cluster_->pids()) - cpu,
                  .bytes = static_cast<double>(taken->bytes_written),
                  .p50_us = taken->pause_seconds * 1e6};
  }

  absl::Status Delete(const std::string& name) {
    return ToAbsl(DeleteSnapshot(name, store_).status());
  }

  absl::StatusOr<Sample> Write() {
    PARAMO_RETURN_IF_ERROR(Delete("full"));
    return Take("full", {.full = true});
  }

  // Runs directly after Write.
  absl::StatusOr<Sample> WriteChanges() {
    std::vector<uint64_t> keys;
    for (uint64_t key = 0; key < spec_.table_rows; key += 100)
      keys.push_back(key);
    const auto table = cluster_->client().OpenTable(table_);
    PARAMO_RETURN_IF_ERROR(ToAbsl(table.status()));
    const std::vector<float> gradients(keys.size() * spec_.dim, 1);
    PARAMO_RETURN_IF_ERROR(ToAbsl(table->Push(keys, gradients).status()));
    PARAMO_ASSIGN_OR_RETURN(const Sample sample, Take("changes", {}));
    PARAMO_RETURN_IF_ERROR(Delete("changes"));
    return sample;
  }

  absl::StatusOr<Sample> Restore() {
    const double cpu = CpuSeconds(cluster_->pids());
    const absl::Time start = absl::Now();
    const auto restored = RestoreSnapshot(cluster_->client(), "full", store_,
                                          {.rename = {{table_, "copy"}}});
    PARAMO_RETURN_IF_ERROR(ToAbsl(restored.status()));
    const Sample sample = {
        .seconds = absl::ToDoubleSeconds(absl::Now() - start),
        .cpu_seconds = CpuSeconds(cluster_->pids()) - cpu,
        .bytes = static_cast<double>(restored->bytes)};
    PARAMO_RETURN_IF_ERROR(ToAbsl(cluster_->client().DropTable("copy")));
    return sample;
  }

  absl::StatusOr<Sample> PushUntil(const std::function<bool()>& done,
                                   double rate) {
    Sample total;
    do {
      PARAMO_ASSIGN_OR_RETURN(
          const Sample slice,
          DriveCalls(*pushes_, Call::kPush,
                     {.in_flight = kInFlight, .rate = rate, .time = kSlice},
                     CpuOfAll(cluster_->pids())));
      total.seconds += slice.seconds;
      total.cpu_seconds += slice.cpu_seconds;
      total.rows += slice.rows;
    } while (!done());
    return total;
  }

  absl::StatusOr<Sample> PushDuringSnapshot(double rate,
                                            const ProgressCallback& progress) {
    auto snapshot = std::async(std::launch::async, [&] {
      return Take("full", {.full = true, .progress = progress});
    });
    const auto done = [&] {
      return snapshot.wait_for(std::chrono::seconds(0)) ==
             std::future_status::ready;
    };
    PARAMO_ASSIGN_OR_RETURN(Sample pushed, PushUntil(done, rate));
    PARAMO_ASSIGN_OR_RETURN(const Sample taken, snapshot.get());
    pushed.p50_us = taken.p50_us;
    loaded_time_ = absl::Seconds(taken.seconds);
    return pushed;
  }

  absl::StatusOr<Sample> PushMeanwhile() {
    PARAMO_RETURN_IF_ERROR(Delete("full"));
    return PushDuringSnapshot(/*rate=*/0, {});
  }

  absl::StatusOr<Sample> PushAlone() {
    const absl::Time end = absl::Now() + loaded_time_;
    return PushUntil([end] { return absl::Now() >= end; }, /*rate=*/0);
  }

  // Uses the first snapshot, because later ones reuse the memory that it freed.
  absl::StatusOr<double> MeasureMemory() {
    const double before = PrivateBytes(cluster_->pids());
    double peak = before + getpagesize();  // the resolution
    const auto sample = [&](const SnapshotProgress&) {
      peak = std::max(peak, PrivateBytes(cluster_->pids()));
      return true;
    };
    PARAMO_RETURN_IF_ERROR(PushDuringSnapshot(kLightRate, sample).status());
    sample({});
    return peak - before;
  }

  RowsSpec spec_;
  std::string store_;
  std::string table_;
  BenchCluster* cluster_ = nullptr;
  std::shared_ptr<Asked> pushes_;
  absl::Duration loaded_time_;  // of the last snapshot under pushes
};

}  // namespace

std::unique_ptr<Bench> MakeSnapshotBench() {
  return std::make_unique<SnapshotBench>();
}

}  // namespace paramo::bench
