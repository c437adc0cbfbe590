#include "client/cli/commands/wait.h"

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "absl/time/clock.h"
#include "client/cli/cluster_health.h"
#include "client/cli/commands/run_wait.h"
#include "client/cli/readiness.h"
#include "client/core/control/control.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/health/shard_service.h"
#include "common/tls/credentials.h"
#include "common/tls/flags.h"
#include "paramo/serving.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

constexpr absl::Duration kFirstWaitPause = absl::Milliseconds(50);
constexpr absl::Duration kLongestWaitPause = absl::Seconds(1);
constexpr absl::Duration kFirstWaitNotice = absl::Seconds(3);

struct WaitFlags {
  // `name` is the flag of the addresses.
  void AddTo(Config& config, const char* name, const char* help) {
    config.Addresses(name, addresses, help);
    tls::DeclareDirectory(config, tls);
    // PARAMO_TIMEOUT is the time for one response, which is much shorter.
    config
        .Duration("timeout", timeout,
                  {absl::ZeroDuration(), absl::Hours(24 * 365)},
                  "fail after this long")
        .FlagOnly();
    config.Check([this, name]() -> absl::Status {
      if (!addresses.empty()) return absl::OkStatus();
      return absl::InvalidArgumentError(
          absl::StrCat("give --", name, " HOST:PORT"));
    });
  }

  std::vector<std::string> addresses = {};
  tls::CredentialsPtr tls = nullptr;
  absl::Duration timeout = absl::Minutes(5);
};

absl::Status NotYet(const auto&... parts) {
  return absl::UnavailableError(absl::StrCat(parts...));
}

// Repeats `check` while its error may pass, and prints `goal` if it succeeds.
int AwaitGoal(const std::string& goal, absl::Duration timeout,
              absl::FunctionRef<absl::Status()> check) {
  const auto start = std::chrono::steady_clock::now();
  absl::Duration next_notice = kFirstWaitNotice;
  for (absl::Duration pause = kFirstWaitPause;;
       pause = std::min(1.25 * pause, kLongestWaitPause)) {
    const absl::Status status = check();
    if (status.ok()) return Print(goal + "\n"), kExitOk;
    if (!absl::IsUnavailable(status) && !absl::IsDeadlineExceeded(status) &&
        !absl::IsNotFound(status)) {
      return Fail(status);
    }
    const std::string limit = absl::FormatDuration(timeout) + " (--timeout)";
    const std::string cause = ExplainFailure(status);
    const absl::Duration waited =
        absl::FromChrono(std::chrono::steady_clock::now() - start);
    if (waited >= timeout) {
      return Fail(NotYet("gave up after ", limit, ": ", cause));
    }
    if (waited >= next_notice) {
      absl::FPrintF(stderr, "paramo: waiting up to %s: %s\n", limit, cause);
      next_notice = 4 * waited;
    }
    absl::SleepFor(std::min(pause, timeout - waited));
  }
}

absl::Status CheckHealthy(client::Control& control, bool allows_care) {
  PARAMO_ASSIGN_OR_RETURN(const auto state, control.State(kStatsTime));
  const ClusterHealth checked = FetchHealth(control, *state, kStatsTime);
  for (const health::Process& process : checked.processes) {
    if (!health::DeniesObserver(process)) continue;
    return Annotate(process.status, "server " + process.address);
  }
  const std::vector<health::Finding> problems =
      health::Problems(checked.findings);
  if (problems.empty() ||
      (allows_care && problems.front().verdict == health::Verdict::kCare)) {
    return CheckShardsServed(*state, checked.processes);
  }
  const health::Finding& worst = problems.front();
  return NotYet("health is ", health::VerdictName(worst.verdict), ": ",
                worst.found, "; ", worst.advice,
                worst.verdict == health::Verdict::kCare
                    ? "; to go on anyway, add --allow-care"
                    : "");
}

absl::Status CheckServed(const Replicas& replicas, uint64_t version) {
  for (const ServingStatus& one : replicas.FetchStatus()) {
    if (one.version == version) continue;
    const std::string problem = Printable(one.problem, 512);
    if (one.code == Code::kPermissionDenied) {
      return absl::PermissionDeniedError(
          absl::StrCat(one.address, ": ", problem));
    }
    if (one.model.empty()) {
      return NotYet(one.address,
                    " does not answer; --serving takes the --listen address of "
                    "`paramo serve`: ",
                    problem);
    }
    if (one.version == 0) {
      return NotYet(one.address, " serves no version: ", problem);
    }
    return NotYet(one.address, " serves version ", one.version,
                  problem.empty() ? "" : ": ", problem);
  }
  return absl::OkStatus();
}

}  // namespace

int RunWaitCluster(const Args& args) {
  WaitFlags flags;
  bool allows_care = false;
  Config config("paramo wait cluster", "waits until the cluster is healthy");
  flags.AddTo(config, "address", "the address of the cluster's coordinator");
  config.Switch("allow-care", allows_care, "also accept the health `care`")
      .FlagOnly();
  config.Example("paramo wait cluster --address 127.0.0.1:7700 --timeout 1m");
  if (auto status = config.ParseMain(args)) return *status;
  client::Control control(flags.addresses, flags.tls);
  return AwaitGoal("the cluster is ready", flags.timeout,
                   [&] { return CheckHealthy(control, allows_care); });
}

int RunWaitJob(const Args& args) {
  WaitFlags flags = {.timeout = absl::Hours(24)};
  std::string name;
  Config config("paramo wait job",
                "waits until a job has finished and its workers have left");
  config.Positional("job", name, "the job's name");
  std::string earlier = "refuse";
  config
      .Choice("earlier-run", earlier, {"refuse", "skip", "accept"},
              "how to treat a run that was over before this wait")
      .FlagOnly();
  flags.AddTo(config, "address", "the address of the cluster's coordinator");
  config.Example("paramo wait job clicks --earlier-run skip --timeout 2h");
  if (auto status = config.ParseMain(args)) return *status;
  client::Control control(flags.addresses, flags.tls);
  RunWait run(name, earlier == "skip"     ? RunWait::Earlier::kSkip
                    : earlier == "accept" ? RunWait::Earlier::kAccept
                                          : RunWait::Earlier::kRefuse);
  const int status =
      AwaitGoal(absl::StrCat("job ", name, " has finished"), flags.timeout,
                [&] { return run.CheckFinished(control); });
  return run.has_failed() ? kExitRunFailed : status;
}

int RunWaitVersion(const Args& args) {
  WaitFlags flags;
  std::string number;
  uint64_t version = 0;
  Config config("paramo wait version",
                "waits until serving processes serve a version");
  config.Positional("number", number, "the version's number");
  flags.AddTo(config, "serving", "the --listen address of each process");
  config.Check([&]() -> absl::Status {
    if (absl::SimpleAtoi(number, &version) && version > 0) {
      return absl::OkStatus();
    }
    return absl::InvalidArgumentError(absl::StrCat(
        "`", Printable(number, 64), "` is not the number of a version"));
  });
  config.Example("paramo wait version 7 --serving 127.0.0.1:7730");
  if (auto status = config.ParseMain(args)) return *status;
  const Result<Replicas> replicas =
      Replicas::Open({.addresses = absl::StrJoin(flags.addresses, ","),
                      .tls_dir = flags.tls ? flags.tls->directory() : "",
                      .deadline = absl::ToChronoMilliseconds(kStatsTime)});
  if (!replicas.ok()) {
    return Fail(absl::InvalidArgumentError(replicas.status().message()));
  }
  return AwaitGoal(absl::StrCat("version ", version, " is served"),
                   flags.timeout,
                   [&] { return CheckServed(*replicas, version); });
}

}  // namespace paramo::cli
