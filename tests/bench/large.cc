// large: what a user sees as one table grows. Each size gets a cluster of its
// own and goes through the phases of large_trial.h once, not in rounds.
#include <algorithm>
#include <cmath>
#include <cstdio>
#include <filesystem>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "client/cli/output.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "tests/bench/bench.h"
#include "tests/bench/large_trial.h"

namespace paramo::bench::large {
namespace {

// From this size on, the defaults describe a table that exceeds the memory.
constexpr uint64_t kBeyondMemoryRows = 100'000'000;
constexpr uint64_t kBeyondMemoryLimit = uint64_t{2} << 30;
// Space for the log of one server: 4 GiB, or what a short run can write.
constexpr double kLogBytesMax = 4.0 * (1 << 30);
constexpr double kLogBytesPerSecond = 1e9;
constexpr double kDiskProbeBytesMin = 256 << 20;
constexpr double kDiskProbeBytesMax = 1 << 30;

absl::StatusOr<uint64_t> ParseRows(const std::string& text) {
  double rows = 0;
  if (absl::SimpleAtod(text, &rows) && rows >= 1e3 && rows <= 1e12 &&
      rows == std::floor(rows)) {
    return static_cast<uint64_t>(rows);
  }
  return absl::InvalidArgumentError(
      absl::StrCat("--rows: expected whole numbers from 1e3 to 1e12, not `",
                   Printable(text), "`"));
}

// 10000000 -> "1e7 rows", 2500 -> "2,500 rows".
std::string SizeName(uint64_t rows) {
  uint64_t digits = rows;
  int zeros = 0;
  for (; digits % 10 == 0; digits /= 10) ++zeros;
  return digits < 10 ? absl::StrCat(digits, "e", zeros, " rows")
                     : cli::Thousands(rows) + " rows";
}

class LargeBench final : public Bench {
 public:
  void Declare(Config& config) override {
    config.Texts("rows", rows_, "sizes to measure, of all tables together")
        .Unit("N,...")
        .Default("1e6,1e7,1e8");
    config.Int("dim", dim_, {0, 1024}, "floats of a row's value")
        .Default("32, and 16 from 1e8 rows");
    config.Number("seconds", seconds_, {0.01, 86'400},
                  "the duration of sustained pushes");
    config.Int("intervals", intervals_, {1, 1000},
               "intervals for which the rate is reported");
    config.Duration("load-max", load_max_, {absl::Seconds(1), absl::Hours(24)},
                    "stop pushing if a snapshot or a catch-up takes longer");
    config.Int("servers", servers_, {1, 2},
               "with 2, each holds every row, and catch-up is measured");
    config.Int("tables", tables_, {1, 64},
               "each push has keys of every table; a click model has 26");
    config.Choice("keys", keys_, {"uniform", "zipf"},
                  "how keys are drawn once the tables are full");
    config
        .Size("memory-limit", memory_limit_, {},
              "the memory limit of each server")
        .Default("the server's, and 2GiB from 1e8 rows");
    config
        .Texts("server-flags", server_flags_,
               "more flags for each server, without their dashes")
        .Unit("NAME=VALUE,...");
    config
        .Texts("skip", skip_,
               "leave out snapshot, restart, rejoin, rebuild or resident")
        .Unit("PHASE,...");
    config
        .Number("disk-factor", disk_factor_, {0, 100},
                "free space to require per server, in table sizes")
        .Rare();
    config.Check([this] { return CheckFlags(); });
    config.Example("paramo bench large --rows 1e7 --servers 2 --seconds 600");
    config.Example("paramo bench large --server-flags threads=1,shm=off");
    config.Example("TMPDIR=/mnt/ssd paramo bench large --skip resident");
  }

  bool HasRounds() const override { return false; }

  absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) override {
    if (rows_.empty()) rows_ = {"1e6", "1e7", "1e8"};
    if (smoke) {
      rows_ = {"1e4"};
      seconds_ = 0.2;
      intervals_ = 1;
      load_max_ = absl::Seconds(1);
    }
    PARAMO_ASSIGN_OR_RETURN(const std::string directory, lab.Directory());
    std::vector<TrialOptions> trials;
    double probe_bytes = smoke ? 1 : kDiskProbeBytesMin;
    for (const std::string& text : rows_) {
      PARAMO_ASSIGN_OR_RETURN(const uint64_t rows, ParseRows(text));
      trials.push_back(OptionsFor(rows));
      PARAMO_RETURN_IF_ERROR(CheckSpace(directory, trials.back().shape));
      probe_bytes = std::clamp(trials.back().shape.Bytes(), probe_bytes,
                               kDiskProbeBytesMax);
    }
    plan_ = &plan;
    PARAMO_ASSIGN_OR_RETURN(
        const DiskRates disk,
        MeasureDiskRates(directory, static_cast<uint64_t>(probe_bytes)));
    Report("disk:", RowOf({"write", Unit::kGigabytes, disk.write / 1e9}));
    Report("disk:", RowOf({"read", Unit::kGigabytes, disk.read / 1e9}));
    for (TrialOptions& options : trials) {
      options.disk = disk;
      PARAMO_RETURN_IF_ERROR(Annotate(MeasureSize(options, lab.interrupt()),
                                      SizeName(options.shape.rows)));
    }
    return absl::OkStatus();
  }

 private:
  absl::Status CheckFlags() const {
    for (const std::string& text : rows_) {
      PARAMO_RETURN_IF_ERROR(ParseRows(text).status());
    }
    for (const std::string& phase : skip_) {
      if (phase != "snapshot" && phase != "restart" && phase != "rejoin" &&
          phase != "rebuild" && phase != "resident") {
        return absl::InvalidArgumentError(
            absl::StrCat("--skip: expected snapshot, restart, rejoin, rebuild "
                         "or resident, not `",
                         Printable(phase), "`"));
      }
    }
    return absl::OkStatus();
  }

  bool Runs(const char* phase) const {
    return !std::ranges::contains(skip_, phase);
  }

  TrialOptions OptionsFor(uint64_t rows) {
    const bool beyond = rows >= kBeyondMemoryRows;
    TrialOptions options;
    options.shape = {.rows = rows, .dim = dim_, .tables = tables_};
    if (dim_ == 0) options.shape.dim = beyond ? 16 : 32;
    options.memory_limit = memory_limit_;
    if (memory_limit_ == 0 && beyond) options.memory_limit = kBeyondMemoryLimit;
    options.keys = keys_ == "zipf" ? KeyOrder::kZipf : KeyOrder::kUniform;
    options.time = absl::Seconds(seconds_);
    options.load_time_max = load_max_;
    options.intervals = intervals_;
    options.servers = servers_;
    for (const std::string& flag : server_flags_) {
      options.server_flags.push_back("--" + flag);
    }
    options.report = ReportAs(SizeName(rows) + ":");
    return options;
  }

  absl::Status CheckSpace(const std::string& directory,
                          const TableShape& shape) const {
    const double log =
        std::min(kLogBytesMax, shape.Bytes() + seconds_ * kLogBytesPerSecond);
    const double needed = servers_ * (disk_factor_ * shape.Bytes() + log) +
                          (Runs("snapshot") ? shape.Bytes() : 0);
    std::error_code error;
    const auto free =
        static_cast<double>(std::filesystem::space(directory, error).available);
    if (error) {
      return ErrnoStatus(error.value(), "cannot examine " + directory);
    }
    if (free >= needed) return absl::OkStatus();
    return absl::ResourceExhaustedError(
        absl::StrCat(SizeName(shape.rows), " need ", cli::HumanBytes(needed),
                     " of disk space, but ",
                     std::filesystem::path(directory).parent_path().string(),
                     " has ", cli::HumanBytes(free),
                     " free; set TMPDIR to a larger disk, or lower --rows"));
  }

  absl::Status MeasureSize(const TrialOptions& options,
                           cli::Interrupt& interrupt) {
    // Under a memory limit, the rate with all rows resident may not exist.
    const bool resident = Runs("resident") && options.memory_limit == 0;
    PARAMO_ASSIGN_OR_RETURN(auto trial, Trial::Start(options, interrupt));
    PARAMO_RETURN_IF_ERROR(trial->Fill());
    PARAMO_ASSIGN_OR_RETURN(double rate,
                            trial->Sustain("sustained", options.keys));
    CompareWithFirstSize(options, rate);
    if (Runs("snapshot")) PARAMO_RETURN_IF_ERROR(trial->Snapshot());
    if (Runs("restart")) PARAMO_RETURN_IF_ERROR(trial->Restart());
    if (resident && options.keys != KeyOrder::kZipf) {
      PARAMO_ASSIGN_OR_RETURN(rate, trial->Sustain("Zipf", KeyOrder::kZipf));
    }
    if (servers_ == 2 && Runs("rejoin")) {
      PARAMO_RETURN_IF_ERROR(trial->CatchUp(Absence::kAway));
    }
    if (servers_ == 2 && Runs("rebuild")) {
      PARAMO_RETURN_IF_ERROR(trial->CatchUp(Absence::kLostData));
    }
    trial->ReportDiskUse();
    trial.reset();
    return resident ? MeasureTenthResident(options, rate, interrupt)
                    : absl::OkStatus();
  }

  void CompareWithFirstSize(const TrialOptions& options, double rate) {
    if (first_rows_ == 0) {
      first_rows_ = options.shape.rows;
      first_rate_ = rate;
      return;
    }
    const bool tenfold = options.shape.rows == 10 * first_rows_ &&
                         options.shape.rows < kBeyondMemoryRows;
    options.report(RowOf({"sustained against the first size", Unit::kRows, rate,
                          SizeName(first_rows_), first_rate_,
                          tenfold ? AtLeast(0.6) : Target()}));
  }

  // `resident_rate`: keys per second with Zipf keys and all rows in memory.
  absl::Status MeasureTenthResident(TrialOptions options, double resident_rate,
                                    cli::Interrupt& interrupt) {
    options.shape.memory_budget =
        static_cast<uint64_t>(options.shape.Bytes() / 10);
    options.report = ReportAs(SizeName(options.shape.rows) + ", 10% resident:");
    PARAMO_ASSIGN_OR_RETURN(auto trial, Trial::Start(options, interrupt));
    PARAMO_RETURN_IF_ERROR(trial->Fill());
    PARAMO_ASSIGN_OR_RETURN(const double rate,
                            trial->Sustain("Zipf", KeyOrder::kZipf));
    options.report(RowOf({"Zipf against all resident", Unit::kRows, rate,
                          "all resident", resident_rate, AtLeast(0.5)}));
    trial->ReportDiskUse();
    return absl::OkStatus();
  }

  std::function<void(Row)> ReportAs(const std::string& prefix) {
    return [this, prefix](Row row) { Report(prefix, std::move(row)); };
  }

  // A run can take an hour, so each figure also appears as progress.
  void Report(const std::string& prefix, Row row) {
    row.explained_in = "Large tables";
    row.name = absl::StrCat(prefix, " ", row.name);
    absl::FPrintF(stderr, "large: %s = %.4g %s\n", row.name, row.value,
                  NameOf(row.unit));
    plan_->AddMeasured(std::move(row));
  }

  // Flags.
  std::vector<std::string> rows_;
  uint32_t dim_ = 0;
  double seconds_ = 60;
  int intervals_ = 10;
  absl::Duration load_max_ = absl::Minutes(5);
  uint32_t servers_ = 1;
  uint32_t tables_ = 1;
  std::string keys_ = "uniform";
  uint64_t memory_limit_ = 0;
  std::vector<std::string> server_flags_;
  std::vector<std::string> skip_;
  double disk_factor_ = 3;

  Plan* plan_ = nullptr;
  uint64_t first_rows_ = 0;
  double first_rate_ = 0;
};

}  // namespace
}  // namespace paramo::bench::large

namespace paramo::bench {

std::unique_ptr<Bench> MakeLargeBench() {
  return std::make_unique<large::LargeBench>();
}

}  // namespace paramo::bench
