#include "tests/bench/large_trial.h"

#include <algorithm>
#include <atomic>
#include <filesystem>
#include <future>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/time/clock.h"
#include "common/base/status.h"
#include "paramo/snapshot.h"

namespace paramo::bench::large {
namespace {

constexpr double kWaitSecondsMax = 2;
// Guards against a hang: 10^8 rows of 160 bytes take this long at 4 MB/s.
constexpr absl::Duration kPhaseWithin = absl::Hours(1);

double SecondsSince(absl::Time start) {
  return absl::ToDoubleSeconds(absl::Now() - start);
}

double KeysOf(const std::vector<Answer>& answers) {
  double keys = 0;
  for (const Answer& answer : answers) keys += answer.keys;
  return keys;
}

double RateOf(const std::vector<Answer>& answers) {
  return KeysOf(answers) / answers.back().at_seconds;
}

double WrittenPerServer(const Servers& servers) {
  double bytes = 0;
  for (const pid_t pid : servers.Pids()) bytes += WrittenBytes(pid);
  return bytes / static_cast<double>(servers.count());
}

}  // namespace

Row RowOf(const Figure& figure) {
  Row row;
  row.name = figure.name;
  row.unit = figure.unit;
  row.value = figure.value;
  row.floor = figure.floor;
  row.floor_value = figure.floor_value;
  row.target = figure.target;
  if (!row.floor.empty()) row.ratio = row.value / row.floor_value;
  row.met = Meets(row.floor.empty() ? row.value : row.ratio, row.target);
  return row;
}

absl::StatusOr<std::unique_ptr<Trial>> Trial::Start(TrialOptions options,
                                                    cli::Interrupt& interrupt) {
  std::vector<std::string> flags = options.server_flags;
  if (options.memory_limit > 0) {
    flags.push_back(absl::StrCat("--memory-limit=", options.memory_limit));
  }
  std::unique_ptr<Trial> self(new Trial(std::move(options)));
  PARAMO_ASSIGN_OR_RETURN(
      self->servers_,
      Servers::Start(self->options_.servers, std::move(flags), interrupt));
  PARAMO_ASSIGN_OR_RETURN(
      self->load_,
      PushLoad::Create(self->servers_->address(), self->options_.shape));
  return self;
}

absl::Status Trial::Fill() {
  load_->Start(KeyOrder::kFill);
  PARAMO_RETURN_IF_ERROR(servers_->WaitUntil([&] { return load_->Ended(); }));
  PARAMO_ASSIGN_OR_RETURN(const auto answers, load_->TakeAnswers());
  return ReportPushes("fill", answers);
}

absl::StatusOr<double> Trial::Sustain(const std::string& phase, KeyOrder keys) {
  const double written = WrittenPerServer(*servers_);
  PARAMO_ASSIGN_OR_RETURN(const auto answers, PushFor(keys, options_.time));
  PARAMO_RETURN_IF_ERROR(ReportPushes(phase, answers));
  Report({phase + " disk writes", Unit::kBytesPerKey,
          (WrittenPerServer(*servers_) - written) / KeysOf(answers)});

  const double step = absl::ToDoubleSeconds(options_.time) / options_.intervals;
  std::vector<double> keys_by_interval(static_cast<size_t>(options_.intervals));
  for (const Answer& answer : answers) {
    const auto i = static_cast<size_t>(answer.at_seconds / step);
    if (i < keys_by_interval.size()) keys_by_interval[i] += answer.keys;
  }
  double from = 0;
  for (const double count : keys_by_interval) {
    Report(
        {absl::StrFormat("%s rate, %.4g to %.4g s", phase, from, from + step),
         Unit::kRows, count / step});
    from += step;
  }
  return RateOf(answers);
}

absl::Status Trial::Snapshot() {
  const std::string store = servers_->directory() + "/snapshots";
  std::atomic<bool> wanted{true};
  double seconds = 0;
  auto snapshot = std::async(std::launch::async, [&] {
    const absl::Time start = absl::Now();
    auto taken = CreateSnapshot(
        load_->client(), "large", store,
        {.progress = [&](const SnapshotProgress&) { return wanted.load(); }});
    seconds = SecondsSince(start);
    return taken;
  });
  const auto answers = PushDuring("snapshot", [&] {
    return snapshot.wait_for(std::chrono::seconds(0)) ==
           std::future_status::ready;
  });
  wanted = false;
  const auto taken = snapshot.get();
  PARAMO_RETURN_IF_ERROR(answers.status());
  PARAMO_RETURN_IF_ERROR(FromSdk(taken.status()));
  if (taken->rows != options_.shape.rows) {
    return absl::DataLossError(absl::StrCat("the snapshot has ", taken->rows,
                                            " rows, but the tables have ",
                                            options_.shape.rows));
  }
  ReportAgainstDisk("snapshot", static_cast<double>(taken->bytes_written),
                    seconds);
  std::error_code ignored;  // the directory is deleted at the end in any case
  std::filesystem::remove_all(store, ignored);
  return ReportPushes("snapshot", *answers);
}

absl::Status Trial::Restart() {
  PARAMO_ASSIGN_OR_RETURN(const std::vector<float> before, Probe());
  // Gradients are positive, so only a missing row has a value of 0.
  if (std::ranges::contains(before, 0.0F)) {
    return absl::DataLossError("probed rows are missing before the restart");
  }
  servers_->KillFrom(0);
  const absl::Time start = absl::Now();
  PARAMO_RETURN_IF_ERROR(servers_->StartKilled());
  PARAMO_ASSIGN_OR_RETURN(const std::vector<float> after, Probe());
  const double seconds = SecondsSince(start);
  if (after != before) {
    return absl::DataLossError("probed rows differ after the restart");
  }
  Report({"restart time", Unit::kSeconds, seconds, "reading the table",
          options_.shape.Bytes() / options_.disk.read, AtMost(2)});
  PARAMO_RETURN_IF_ERROR(servers_->WaitUntil(
      [&] { return servers_->HasInSync(options_.servers); }, kPhaseWithin));
  return ReportMemory("restart");
}

absl::Status Trial::CatchUp(Absence absence) {
  const bool lost = absence == Absence::kLostData;
  const std::string phase = lost ? "rebuild" : "rejoin";
  const auto in_sync = [&](size_t replicas) {
    return [this, replicas] { return servers_->HasInSync(replicas); };
  };
  PARAMO_RETURN_IF_ERROR(servers_->WaitUntil(in_sync(2), kPhaseWithin));
  servers_->KillFrom(1);
  PARAMO_RETURN_IF_ERROR(servers_->WaitUntil(in_sync(1), kPhaseWithin));
  PARAMO_RETURN_IF_ERROR(
      lost ? servers_->DeleteData(1)
           : PushFor(options_.keys, options_.time / 3).status());
  PARAMO_RETURN_IF_ERROR(servers_->TakePeakResidentBytes().status());

  const absl::Time start = absl::Now();
  PARAMO_RETURN_IF_ERROR(servers_->StartKilled());
  double seconds = 0;
  const auto caught_up = [&] {
    seconds = SecondsSince(start);
    return servers_->HasInSync(2);
  };
  PARAMO_ASSIGN_OR_RETURN(const auto answers, PushDuring(phase, caught_up));
  if (lost) {
    ReportAgainstDisk(phase, options_.shape.Bytes(), seconds);
  } else {
    Report({phase + " time", Unit::kSeconds, seconds});
  }
  return ReportPushes(phase, answers);
}

void Trial::ReportDiskUse() {
  servers_->SampleDiskUse();
  const DiskUse& peak = servers_->peak_disk_use();
  Report({"peak disk use without the log", Unit::kMegabytes, peak.other / 1e6,
          "table", options_.shape.Bytes() / 1e6, AtMost(3)});
  Report({"peak disk use of the log", Unit::kMegabytes, peak.log / 1e6});
}

absl::StatusOr<std::vector<Answer>> Trial::PushUntil(
    KeyOrder keys, const std::function<bool()>& done) {
  load_->Start(keys);
  PARAMO_RETURN_IF_ERROR(
      servers_->WaitUntil([&] { return load_->Ended() || done(); }));
  load_->Drain();
  PARAMO_RETURN_IF_ERROR(servers_->WaitUntil([&] { return load_->Ended(); }));
  return load_->TakeAnswers();
}

absl::StatusOr<std::vector<Answer>> Trial::PushFor(KeyOrder keys,
                                                   absl::Duration time) {
  const absl::Time end = absl::Now() + time;
  return PushUntil(keys, [end] { return absl::Now() >= end; });
}

absl::StatusOr<std::vector<Answer>> Trial::PushDuring(
    const std::string& phase, const std::function<bool()>& done) {
  const absl::Time load_end = absl::Now() + options_.load_time_max;
  bool finished = false;
  auto answers = PushUntil(options_.keys, [&] {
    finished = done();
    return finished || absl::Now() >= load_end;
  });
  if (!answers.ok() || finished) return answers;
  PARAMO_RETURN_IF_ERROR(servers_->WaitUntil(done, kPhaseWithin));
  Report({phase + " time after the pushes stopped", Unit::kSeconds,
          SecondsSince(load_end)});
  return answers;
}

absl::StatusOr<std::vector<float>> Trial::Probe() {
  Future<Status> pull = load_->ProbeAsync();
  PARAMO_RETURN_IF_ERROR(servers_->WaitUntil(
      [&] { return pull.wait_for(std::chrono::milliseconds(1)); }));
  PARAMO_RETURN_IF_ERROR(FromSdk(pull.get()));
  return load_->probed();
}

void Trial::ReportAgainstDisk(const std::string& phase, double bytes,
                              double seconds) {
  Report({phase + " time", Unit::kSeconds, seconds});
  Report({phase + " throughput", Unit::kGigabytes, bytes / seconds / 1e9,
          "disk write", options_.disk.write / 1e9, AtLeast(0.5)});
}

absl::Status Trial::ReportPushes(const std::string& phase,
                                 const std::vector<Answer>& answers) {
  std::vector<double> waits;
  waits.reserve(answers.size());
  for (const Answer& answer : answers) waits.push_back(answer.wait_seconds);
  Report({phase + " push rate", Unit::kRows, RateOf(answers)});
  Report({phase + " p99 wait", Unit::kSeconds, Quantile(waits, 0.99)});
  Report({.name = phase + " longest wait",
          .value = Quantile(waits, 1),
          .target = AtMost(kWaitSecondsMax)});
  return ReportMemory(phase);
}

absl::Status Trial::ReportMemory(const std::string& phase) {
  PARAMO_ASSIGN_OR_RETURN(const double peak, servers_->TakePeakResidentBytes());
  Figure figure = {phase + " peak memory", Unit::kMegabytes, peak / 1e6};
  if (options_.memory_limit > 0) {
    figure.floor = "memory limit";
    figure.floor_value = static_cast<double>(options_.memory_limit) / 1e6;
    figure.target = AtMost(1);
  }
  Report(figure);
  return absl::OkStatus();
}

}  // namespace paramo::bench::large
