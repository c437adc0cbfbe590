// `paramo shard ...`: who holds what.
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/cluster_control.h"
#include "client/cli/cluster_health.h"
#include "client/cli/commands.h"
#include "client/cli/commands/shard.h"
#include "client/cli/describe.h"
#include "client/core/control/control.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/config/value.h"
#include "common/health/shard_service.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

using Replicas = google::protobuf::RepeatedPtrField<v1::Replica>;

std::string ReplicasText(const Replicas& replicas) {
  if (replicas.empty()) return "none";
  return absl::StrJoin(replicas, " ",
                       [](std::string* out, const v1::Replica& replica) {
                         absl::StrAppend(out, replica.server());
                       });
}

Records ShardRecords(const v1::ClusterState& state,
                     const std::vector<health::Process>& witnesses, int only) {
  Records records({"shard", "state", "primary", "in_sync", "learners", "epoch",
                   "term", "history"});
  const std::vector<health::ShardService> services =
      health::ObserveShards(state, witnesses);
  for (const v1::Shard& shard : state.shards()) {
    if (only >= 0 && static_cast<int>(shard.id()) != only) continue;
    records.Add({shard.id(), health::ShardServiceName(services.at(shard.id())),
                 shard.primary(), ReplicasText(shard.in_sync()),
                 ReplicasText(shard.learners()), shard.epoch(), shard.term(),
                 absl::StrCat(absl::Hex(shard.history(), absl::kZeroPad16))});
  }
  return records;
}

}  // namespace

void ShardArgument::AddTo(Config& config) {
  config.Positional("shard", text, "the shard's number");
  config.Check([this] {
    auto number = ParseInt(text, {0, kShardsMax - 1});
    if (number.ok()) shard = static_cast<uint32_t>(*number);
    return number.status();
  });
}

absl::Status NoSuchShard(const v1::ClusterState& state, uint32_t shard) {
  return absl::NotFoundError(absl::StrCat("there is no shard ", shard,
                                          "; the cluster has ",
                                          state.shard_count(), ", from 0 on"));
}

int ShowShard(const ClusterFlags& flags, client::Control& control,
              uint32_t shard) {
  auto state = control.State(flags.timeout);
  if (!state.ok()) return Fail(state.status());
  const auto witnesses = FetchWitnesses(control, **state);
  const Records records =
      ShardRecords(**state, witnesses, static_cast<int>(shard));
  if (records.empty()) return Fail(NoSuchShard(**state, shard));
  const int shown = ShowRecords(flags, records);
  if (!flags.json()) {
    Print(NoLeaderText(witnesses));
    const v1::Shard& described = (*state)->shards(static_cast<int>(shard));
    Print(OfflineText(**state, described));
    for (const uint32_t server : described.conflicting()) {
      Print(absl::StrCat("Server ", server,
                         " keeps a conflicting copy; see `paramo cluster "
                         "resolve`.\n"));
    }
  }
  return shown;
}

int RunShardList(const Args& args) {
  ClusterFlags flags;
  Config config("paramo shard list",
                "lists the shards with their primaries, replicas and states");
  flags.AddTo(config);
  config.Example("paramo shard list --output json");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  auto state = control.State(flags.timeout);
  if (!state.ok()) return Fail(state.status());
  const auto witnesses = FetchWitnesses(control, **state);
  const int shown =
      ShowRecords(flags, ShardRecords(**state, witnesses, /*only=*/-1));
  if (!flags.json()) Print(NoLeaderText(witnesses));
  return shown;
}

int RunShardDescribe(const Args& args) {
  ClusterFlags flags;
  ShardArgument which;
  Config config("paramo shard describe", "shows a shard and its replicas");
  which.AddTo(config);
  flags.AddTo(config);
  config.Example("paramo shard describe 17");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  return ShowShard(flags, control, which.shard);
}

int RunShardTransfer(const Args& args) {
  ClusterFlags flags;
  ShardArgument which;
  uint32_t to = 0;
  Config config("paramo shard transfer",
                "makes another in-sync replica a shard's primary");
  which.AddTo(config);
  config.Int("to", to, {0, UINT32_MAX}, "the server that has the replica")
      .FlagOnly()
      .Unit("SERVER");
  flags.AddTo(config);
  config.Check([&]() -> absl::Status {
    if (to != 0) return absl::OkStatus();
    return absl::InvalidArgumentError("say which server with --to SERVER");
  });
  config.Example("paramo shard transfer 17 --to 2");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  const absl::Status moved =
      control.TransferShard(which.shard, to, flags.timeout);
  if (!moved.ok()) return Fail(moved);
  return ShowShard(flags, control, which.shard);
}

}  // namespace paramo::cli
