// `paramo cluster resolve`: chooses a copy for every shard with a conflict.
#include <algorithm>
#include <cstdint>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/cluster_control.h"
#include "client/cli/commands.h"
#include "client/cli/commands/recovery_calls.h"
#include "client/cli/commands/recovery_plan.h"
#include "client/cli/commands/server_argument.h"
#include "client/cli/describe.h"
#include "client/core/control/control.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

struct ResolveFlags {
  ClusterFlags cluster;
  std::string server;  // a number or a name
  bool primaries = false;
  bool lose_data = false;
};

// What the command has found and done. It is printed after a failure too.
struct Resolution {
  Records copies{{"shard", "server", "role", "last_lsn", "chosen"}};
  std::map<ShardId, uint32_t> choices;  // the server of each shard
  std::vector<ShardId> without_choice;
  int resolved = 0;
};

// The in-sync and the conflicting copies, with their roles.
std::map<uint32_t, const char*> ListCandidates(const v1::Shard& shard) {
  std::map<uint32_t, const char*> roles;
  for (const v1::Replica& replica : shard.in_sync()) {
    roles[replica.server()] =
        replica.server() == shard.primary() ? "primary" : "backup";
  }
  for (const uint32_t server : shard.conflicting()) {
    roles[server] = "conflicting";
  }
  return roles;
}

// Returns null if the server has not responded.
const v1::ShardStats* FindCopy(const std::map<uint32_t, v1::StatsReply>& stats,
                               uint32_t server, ShardId shard) {
  const auto reply = stats.find(server);
  if (reply == stats.end()) return nullptr;
  const auto& copies = reply->second.shards();
  const auto copy = std::ranges::find(copies, shard, &v1::ShardStats::shard);
  return copy == copies.end() ? nullptr : &*copy;
}

absl::StatusOr<uint32_t> FindChosenServer(const v1::ClusterState& state,
                                          const std::string& text) {
  uint32_t server = 0;
  if (!absl::SimpleAtoi(text, &server)) return FindServerByName(state, text);
  if (std::ranges::contains(state.servers(), server, &v1::Server::id)) {
    return server;
  }
  return absl::NotFoundError(absl::StrCat("there is no server ", server,
                                          "; `paramo server list` shows them"));
}

// `chosen` is 0 for the shard's primary.
void Choose(const v1::Shard& shard, uint32_t chosen,
            const std::map<uint32_t, v1::StatsReply>& stats,
            Resolution& resolution) {
  const uint32_t wanted = chosen == 0 ? shard.primary() : chosen;
  for (const auto& [server, role] : ListCandidates(shard)) {
    const v1::ShardStats* copy = FindCopy(stats, server, shard.id());
    const bool is_chosen = server == wanted && copy != nullptr;
    if (is_chosen) resolution.choices[shard.id()] = server;
    resolution.copies.Add({shard.id(), server,
                           copy != nullptr ? role : "no response",
                           copy != nullptr ? copy->last_lsn() : 0, is_chosen});
  }
  if (!resolution.choices.contains(shard.id())) {
    resolution.without_choice.push_back(shard.id());
  }
}

absl::Status Resolve(client::Control& control, const ResolveFlags& flags,
                     Resolution& resolution) {
  const absl::Duration timeout = flags.cluster.timeout;
  PARAMO_ASSIGN_OR_RETURN(const auto state, control.State(timeout));
  uint32_t chosen = 0;
  if (!flags.primaries) {
    PARAMO_ASSIGN_OR_RETURN(chosen, FindChosenServer(*state, flags.server));
  }
  const auto stats = FetchStats(*state, timeout, control.tls());
  for (const v1::Shard& shard : state->shards()) {
    if (!shard.conflicting().empty()) Choose(shard, chosen, stats, resolution);
  }
  if (!resolution.choices.empty() && !flags.lose_data) {
    return absl::FailedPreconditionError(absl::StrCat(
        resolution.choices.size(),
        " shards would continue from the chosen copies, lose the pushes that "
        "only the other copies have, and end their sessions; to accept that, "
        "run again with --yes-lose-data"));
  }
  for (const auto& [shard, server] : resolution.choices) {
    PARAMO_RETURN_IF_ERROR(Promote(control,
                                   {.shard = shard,
                                    .server = server,
                                    .copy = FindCopy(stats, server, shard)},
                                   timeout));
    ++resolution.resolved;
  }
  if (resolution.without_choice.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "shard ", absl::StrJoin(resolution.without_choice, ", "),
      " still has a conflict, because the chosen server is down or has none of "
      "the listed copies; start that server, or run again with another "
      "--server"));
}

std::string ToText(const Resolution& resolution) {
  if (resolution.copies.empty()) return "";
  std::string text = resolution.copies.Table();
  if (resolution.resolved == 0) {
    return absl::StrCat(
        text,
        "\nEach copy may have pushes that the other lacks, whichever last_lsn "
        "is higher.\nA conflicting copy has pushes from before the takeover, "
        "and a primary those since.\n");
  }
  return absl::StrCat(
      text, "\nResolved the conflicts of ", resolution.resolved,
      " shards. Clients must reconnect and workers rejoin.\n"
      "`paramo cluster losses` has the record of this choice.\n");
}

}  // namespace

int RunClusterResolve(const Args& args) {
  ResolveFlags flags;
  Config config("paramo cluster resolve",
                "chooses a copy for every shard with conflicting copies");
  config
      .Text("server", flags.server, "keep the copies of this number or --name")
      .FlagOnly()
      .Unit("SERVER");
  config
      .Switch("primaries", flags.primaries,
              "keep the copies that the shards serve now")
      .FlagOnly();
  config
      .Switch("yes-lose-data", flags.lose_data,
              "accept that the other copies are overwritten")
      .FlagOnly();
  flags.cluster.AddTo(config);
  config.Check([&]() -> absl::Status {
    if (flags.primaries == flags.server.empty()) return absl::OkStatus();
    return absl::InvalidArgumentError(
        "choose the copies with either --server SERVER or --primaries");
  });
  config.Example("paramo cluster resolve --server 2");
  config.Example("paramo cluster resolve --primaries --yes-lose-data");
  if (auto status = config.ParseMain(args)) return *status;

  ClusterControl control(flags.cluster);
  Resolution resolution;
  const absl::Status status = Resolve(control, flags, resolution);
  const JsonValue json =
      JsonValue::Object({{"copies", resolution.copies.Json()},
                         {"resolved", resolution.resolved}});
  Print(flags.cluster.json() ? json.Dump() + "\n" : ToText(resolution));
  if (!status.ok()) return Fail(status);
  if (!flags.cluster.json()) Print("No shard has a conflict.\n");
  return kExitOk;
}

}  // namespace paramo::cli
