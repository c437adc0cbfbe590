// `paramo server ...`: who is there, and who is to go.
#include <algorithm>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "client/cli/cluster_control.h"
#include "client/cli/cluster_health.h"
#include "client/cli/commands.h"
#include "client/cli/commands/drain.h"
#include "client/cli/commands/server_argument.h"
#include "client/cli/describe.h"
#include "client/cli/interrupt.h"
#include "client/cli/snapshot/operations.h"
#include "client/core/control/control.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/config/value.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::cli {
namespace {

// How often the state is looked at.
constexpr absl::Duration kLookEvery = absl::Milliseconds(100);

// The positional argument that says which server.
struct ServerArgument {
  std::string text;
  uint32_t server = 0;

  void AddTo(Config& config) {
    config.Positional("server", text, "the server's number or --name");
    config.Check([this] {
      if (std::any_of(text.begin(), text.end(), absl::ascii_isalpha)) {
        return absl::OkStatus();
      }
      auto number = ParseInt(text, {1, UINT32_MAX});
      if (number.ok()) server = static_cast<uint32_t>(*number);
      return number.status();
    });
  }

  absl::Status Resolve(client::Control& control, absl::Duration timeout) {
    if (server != 0) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(auto state, control.State(timeout));
    PARAMO_ASSIGN_OR_RETURN(server, FindServerByName(*state, text));
    return absl::OkStatus();
  }
};

std::string HowToGoOn(uint32_t server) {
  return absl::StrCat("It goes on being emptied: `paramo server drain ", server,
                      "` waits again, `paramo server undrain ", server,
                      "` calls it off");
}

// For example "; it waits for snapshot monday (...)", or "".
std::string FetchDrainWait(client::Control& control, const Drain& drain) {
  if (!drain.awaits_handover) return "";
  const auto list = control.ListOperations(kStatsTime);
  const std::string awaited = list.ok() ? NameAwaitedOperations(**list) : "";
  return awaited.empty() ? "" : "; it waits for " + awaited;
}

std::string ProgressText(uint32_t server, const Drain& drain,
                         const std::string& wait) {
  const bool is_blocked = drain.lacks_room || drain.leads_offline_shard ||
                          (drain.most_are_down && !drain.obstacle.empty());
  return absl::StrCat("server ", server, " leads ", drain.leads,
                      " shards and holds ", drain.holds, " replicas",
                      is_blocked ? "; " + drain.obstacle : "", wait, "\n");
}

std::string DoneText(uint32_t server, const Drain& drain) {
  if (drain.holds == 0) {
    return absl::StrCat("server ", server, " is empty and may be stopped\n");
  }
  return absl::StrCat(
      "server ", server, " leads nothing. It keeps ", drain.holds,
      " backups, because no other server can take them: start another server, "
      "or stop this one and do with one replica less of those shards\n");
}

// Waits until the server is as empty as it can be, and says how it goes.
absl::Status AwaitDrain(client::Control& control, const ClusterFlags& flags,
                        uint32_t server, absl::Duration within) {
  Interrupt interrupt;
  const SteadyClock clock;
  const Deadline deadline(clock, within);
  std::string told;
  bool marked = false;
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(auto state, control.State(flags.timeout));
    const Drain drain = LookAtDrain(*state, server);
    if (marked && !drain.marked) {
      return absl::AbortedError(absl::StrCat(
          "server ", server, " was undrained by somebody else meanwhile"));
    }
    if (drain.conflicts > 0) {
      return absl::FailedPreconditionError(absl::StrCat(
          "server ", server, " keeps a conflicting copy of ", drain.conflicts,
          " shards, which may have acknowledged pushes that no other server "
          "has. Keep its data directory, choose the copies with `paramo "
          "cluster resolve`, and then run this command again"));
    }
    marked = drain.marked;  // one that lags behind may not know yet
    const std::string wait = FetchDrainWait(control, drain);
    const std::string text = drain.done() ? DoneText(server, drain)
                                          : ProgressText(server, drain, wait);
    if (marked && !flags.json() && text != told) Print(text);
    told = text;
    if (drain.done()) return absl::OkStatus();
    if (interrupt.Wait(kLookEvery)) {
      return absl::CancelledError(
          absl::StrCat("interrupted. ", HowToGoOn(server)));
    }
    if (!deadline.passed()) continue;
    return absl::DeadlineExceededError(absl::StrCat(
        "after ", absl::FormatDuration(within), " server ", server,
        " still leads ", drain.leads, " shards and holds ", drain.holds,
        " replicas", drain.obstacle.empty() ? "" : ", because ", drain.obstacle,
        wait, ". ", HowToGoOn(server)));
  }
}

int ShowServers(client::Control& control, const ClusterFlags& flags) {
  auto state = control.State(flags.timeout);
  if (!state.ok()) return Fail(state.status());
  const auto witnesses = FetchWitnesses(control, **state);
  const int shown = ShowRecords(flags, ServerRecords(**state, witnesses));
  if (!flags.json()) Print(NoLeaderText(witnesses) + LostShardsText(**state));
  return shown;
}

}  // namespace

int RunServerList(const Args& args) {
  ClusterFlags flags;
  Config config("paramo server list",
                "lists the servers with their shard and replica counts");
  flags.AddTo(config);
  config.Example("paramo server list");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  return ShowServers(control, flags);
}

int RunServerDrain(const Args& args) {
  ClusterFlags flags;
  ServerArgument which;
  absl::Duration within = absl::Minutes(5);
  Config config("paramo server drain",
                "moves a server's shards and replicas to other servers");
  which.AddTo(config);
  config.Duration("within", within, {absl::ZeroDuration(), absl::Hours(24)},
                  "how long to wait for the moves; 0s does not wait");
  flags.AddTo(config);
  config.Example("paramo server drain 2");
  config.Example("paramo server drain 2 --within 30m");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  absl::Status status = which.Resolve(control, flags.timeout);
  if (!status.ok()) return Fail(status);
  status = control.DrainServer(which.server, /*undo=*/false, flags.timeout);
  if (status.ok() && within > absl::ZeroDuration()) {
    status = AwaitDrain(control, flags, which.server, within);
  }
  if (!status.ok()) return Fail(status);
  return flags.json() ? ShowServers(control, flags) : kExitOk;
}

int RunServerUndrain(const Args& args) {
  ClusterFlags flags;
  ServerArgument which;
  Config config("paramo server undrain",
                "lets a drained server lead shards and hold replicas again");
  which.AddTo(config);
  flags.AddTo(config);
  config.Example("paramo server undrain 2");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  absl::Status status = which.Resolve(control, flags.timeout);
  if (!status.ok()) return Fail(status);
  status = control.DrainServer(which.server, /*undo=*/true, flags.timeout);
  if (!status.ok()) return Fail(status);
  return flags.json() ? ShowServers(control, flags) : kExitOk;
}

}  // namespace paramo::cli
