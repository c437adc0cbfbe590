// The phases of `paramo bench large` for one table size, on one cluster.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/cli/interrupt.h"
#include "tests/bench/figures.h"
#include "tests/bench/large_load.h"
#include "tests/bench/large_servers.h"
#include "tests/bench/large_usage.h"

namespace paramo::bench::large {

struct TrialOptions {
  TableShape shape;
  KeyOrder keys = KeyOrder::kUniform;  // after the fill
  absl::Duration time;                 // of sustained pushes
  int intervals = 10;                  // of the rate over time
  absl::Duration load_time_max;  // of pushes during a snapshot or a catch-up
  size_t servers = 1;
  uint64_t memory_limit = 0;  // bytes; 0 is the server's default
  std::vector<std::string> server_flags;
  DiskRates disk;
  // Gets each figure as soon as it is measured.
  std::function<void(Row)> report;
};

// A value and, if `floor` is not empty, its ratio to `floor_value`. The target
// applies to the ratio if there is one.
struct Figure {
  std::string name;
  Unit unit = Unit::kSeconds;
  double value = 0;
  std::string floor = {};
  double floor_value = 0;
  Target target = {};
};
Row RowOf(const Figure& figure);

enum class Absence { kAway, kLostData };

// Call Fill first, then the other phases in any order. After an error, only
// destroy it. Threads: one.
class Trial {
 public:
  static absl::StatusOr<std::unique_ptr<Trial>> Start(
      TrialOptions options, cli::Interrupt& interrupt);

  absl::Status Fill();
  // Returns keys per second.
  absl::StatusOr<double> Sustain(const std::string& phase, KeyOrder keys);
  absl::Status Snapshot();
  // Kills all servers. DATA_LOSS if the probed rows are not as before.
  absl::Status Restart();
  // Needs two servers.
  absl::Status CatchUp(Absence absence);
  // Reports the peak disk use of all phases so far.
  void ReportDiskUse();

 private:
  explicit Trial(TrialOptions options) : options_(std::move(options)) {}

  // Pushes until `done`, then waits for the pushes in flight.
  absl::StatusOr<std::vector<Answer>> PushUntil(
      KeyOrder keys, const std::function<bool()>& done);
  absl::StatusOr<std::vector<Answer>> PushFor(KeyOrder keys,
                                              absl::Duration time);
  // Waits for `done`, with pushes for at most `load_time_max`.
  absl::StatusOr<std::vector<Answer>> PushDuring(
      const std::string& phase, const std::function<bool()>& done);
  absl::StatusOr<std::vector<float>> Probe();

  void Report(const Figure& figure) { options_.report(RowOf(figure)); }
  void ReportAgainstDisk(const std::string& phase, double bytes,
                         double seconds);
  // Reports the rate, the waits and the peak memory.
  absl::Status ReportPushes(const std::string& phase,
                            const std::vector<Answer>& answers);
  absl::Status ReportMemory(const std::string& phase);

  const TrialOptions options_;
  std::unique_ptr<Servers> servers_;
  std::unique_ptr<PushLoad> load_;
};

}  // namespace paramo::bench::large
