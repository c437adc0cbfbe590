#include "server/coordinator/time_flags.h"

#include <algorithm>
#include <cstdint>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "server/coordinator/placement/failure_times.h"

namespace paramo {
namespace {

// Long enough to upgrade a server or to reboot its host.
constexpr absl::Duration kRestartGraceDefault = absl::Minutes(5);
// Long enough for a supervisor to restart a server, and for it to replay its
// log within the default --replay-time of 30 s.
constexpr absl::Duration kCrashGraceDefault = absl::Minutes(1);

// Marks a setting whose default follows from others, as `rule` tells the user.
Setting& MarkDerived(Setting& setting, const char* rule) {
  setting.value = "derived";  // for --show-config
  return setting.Default(rule);
}

// 2 s covers a pause of 1 s, a heartbeat interval and a retransmission. At 20
// ms for each server, the coordinator gets 300 heartbeats a second. 10 s is a
// third of a client's deadline.
absl::Duration ChooseFailureTimeout(uint32_t servers, absl::Duration stall) {
  const absl::Duration by_size = std::clamp(
      servers * absl::Milliseconds(20), absl::Seconds(2), absl::Seconds(10));
  // A stated --stall-timeout must not fall below the failure timeout.
  return stall == absl::ZeroDuration()
             ? by_size
             : std::clamp(stall, kSuspicionTime, by_size);
}

// A worker outlasts a pause that fails a server over. The lease is no longer
// than that needs, because a killed worker holds up its job for all of it.
absl::Duration ChooseWorkerLease(absl::Duration failure) {
  return std::clamp(3 * failure, absl::Seconds(3), absl::Seconds(30));
}

absl::Status CompleteFailureTimes(FailureTimes& times) {
  const FailureTimes base;
  if (times.heartbeat == absl::ZeroDuration()) {
    times.heartbeat = times.ByFailure(base.heartbeat);
  }
  if (times.stall == absl::ZeroDuration()) {
    times.stall = times.failure + base.stall - base.failure;
  }
  if (times.heartbeat < absl::Milliseconds(10) ||
      3 * times.heartbeat > times.failure) {
    return absl::InvalidArgumentError(
        "--heartbeat-interval must be between 10ms and a third of "
        "--failure-timeout");
  }
  return times.stall >= times.failure
             ? absl::OkStatus()
             : absl::InvalidArgumentError(
                   "--stall-timeout must be at least --failure-timeout");
}

void DeclareFailureTimes(Config& config, CoordinatorOptions& options) {
  FailureTimes& times = options.times;
  times.heartbeat = times.stall = absl::ZeroDuration();
  const Setting& failure = MarkDerived(
      config.Duration("failure-timeout", times.failure,
                      {absl::Milliseconds(100), absl::Minutes(1)},
                      "consider a server down after this much silence"),
      "2s; more above 100 servers");
  config
      .Duration("heartbeat-interval", times.heartbeat, {},
                "the time between heartbeats and between probes; 0s means a "
                "sixth of --failure-timeout")
      .Rare();
  config
      .Duration("stall-timeout", times.stall,
                {absl::ZeroDuration(), absl::Minutes(10)},
                "consider a server stalled if its work makes no progress for "
                "this long; 0s means --failure-timeout plus 700ms")
      .Rare();
  config.Check([&options, &times, &failure] {
    if (!failure.given) {
      times.failure =
          ChooseFailureTimeout(options.servers_expected, times.stall);
    }
    return CompleteFailureTimes(times);
  });
}

void DeclareGraces(Config& config, CoordinatorOptions& options) {
  const DurationRange range = {absl::ZeroDuration(), absl::Hours(24)};
  options.restart_grace = kRestartGraceDefault;
  config.Duration("restart-grace", options.restart_grace, range,
                  "wait this long for a stopped server before copying its "
                  "shards elsewhere");
  const Setting& crash =
      MarkDerived(config.Duration("crash-grace", options.crash_grace, range,
                                  "the same for a crashed or silent server"),
                  "1m, or --restart-grace if less");
  config.Check([&options, &crash] {
    if (!crash.given) {
      options.crash_grace = std::min(kCrashGraceDefault, options.restart_grace);
    }
    return absl::OkStatus();
  });
}

void DeclareLeases(Config& config, CoordinatorOptions& options) {
  const Setting& worker =
      MarkDerived(config.Duration(
                      "worker-lease", options.worker_lease,
                      {absl::Seconds(1), absl::Minutes(10)},
                      "the lease of jobs and groups whose workers state none"),
                  "3 times --failure-timeout, from 3s to 30s")
          .Rare();
  config
      .Duration("session-lease", options.session_lease,
                {absl::Seconds(1), absl::Hours(365 * 24)},
                "servers forget a client this long after it has closed or died")
      .Rare();
  config.Check([&options, &worker] {
    if (!worker.given) {
      options.worker_lease = ChooseWorkerLease(options.times.failure);
    }
    return absl::OkStatus();
  });
}

}  // namespace

void DeclareTimeFlags(Config& config, CoordinatorOptions& options) {
  DeclareFailureTimes(config, options);
  DeclareGraces(config, options);
  DeclareLeases(config, options);  // its check needs the failure timeout
}

}  // namespace paramo
