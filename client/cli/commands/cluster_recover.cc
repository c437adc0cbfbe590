// `paramo cluster recover`: rebuilds a lost or stale coordinator store from the
// servers, then brings offline shards back from their most advanced replicas.
#include <cstdint>
#include <map>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/time/time.h"
#include "client/cli/cluster_control.h"
#include "client/cli/commands.h"
#include "client/cli/commands/recovery_calls.h"
#include "client/cli/commands/recovery_plan.h"
#include "client/cli/describe.h"
#include "client/cli/readiness.h"
#include "client/core/control/control.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

struct RecoverFlags {
  ClusterFlags cluster;
  bool allow_missing_servers = false;
  bool lose_data = false;
  bool allow_empty = false;
};

// What the command has found and done. It is printed after a failure too.
struct Report {
  v1::RecoverClusterReply store;
  Records shards{{"shard", "from_server", "last_lsn", "intact"}};
  Records tables{{"table", "may_lose", "erase_again"}};
  std::string to_erase;  // names of tables
  int promoted = 0;
};

absl::Status CheckConsent(const RecoveryPlan& plan, const RecoverFlags& flags) {
  if (!plan.replaying_servers.empty()) {
    return absl::UnavailableError(
        absl::StrCat("server ", absl::StrJoin(plan.replaying_servers, ", "),
                     " is still replaying its log; run this command again when "
                     "the server has finished"));
  }
  if (!plan.missing_servers.empty() && !flags.allow_missing_servers) {
    return absl::FailedPreconditionError(absl::StrCat(
        "no response from server ", absl::StrJoin(plan.missing_servers, ", "),
        ", which may have newer rows of offline shards; start it, or pass "
        "--allow-missing-servers if it is permanently lost"));
  }
  if (plan.promotions.empty() || flags.lose_data) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      plan.promotions.size() + plan.without_replica.size(),
      " shards are still offline; to continue from the listed replicas and "
      "accept the listed losses, run again with --yes-lose-data"));
}

absl::Status RecoverShards(client::Control& control, const RecoverFlags& flags,
                           Report& report) {
  const absl::Duration timeout = flags.cluster.timeout;
  PARAMO_ASSIGN_OR_RETURN(auto state, control.State(timeout));
  const SteadyClock clock;
  const Deadline deadline(clock, timeout);
  std::map<uint32_t, v1::StatsReply> stats;
  RecoveryPlan plan;
  do {
    stats = FetchStats(*state, timeout, control.tls());
    // Servers may have registered or failed while FetchStats waited.
    PARAMO_ASSIGN_OR_RETURN(state, control.State(timeout));
    plan = PlanRecovery(*state, stats);
  } while (!plan.replaying_servers.empty() &&
           deadline.SleepBeforeRetry(absl::Milliseconds(200)));
  report.to_erase = absl::StrJoin(plan.tables_to_erase_again, ", ");
  if (flags.allow_empty) {
    for (const ShardId shard : std::exchange(plan.without_replica, {})) {
      plan.promotions.push_back({.shard = shard});
    }
  }
  for (const RecoveryPlan::Promotion& one : plan.promotions) {
    report.shards.Add({one.shard, one.server, one.last_lsn, one.intact});
  }
  if (!plan.promotions.empty()) {
    for (const v1::Table& table : state->tables()) {
      report.tables.Add(
          {table.spec().name(), DescribeLoss(plan, table.spec()),
           plan.tables_to_erase_again.contains(table.spec().name())});
    }
  }
  PARAMO_RETURN_IF_ERROR(CheckConsent(plan, flags));
  for (const RecoveryPlan::Promotion& promotion : plan.promotions) {
    PARAMO_RETURN_IF_ERROR(Promote(control, promotion, timeout));
    ++report.promoted;
  }
  if (!plan.conflicting.empty()) {
    return absl::FailedPreconditionError(
        absl::StrCat("shard ", absl::StrJoin(plan.conflicting, ", "),
                     " has conflicting copies; choose one with `paramo cluster "
                     "resolve --server SERVER`"));
  }
  if (plan.without_replica.empty()) return absl::OkStatus();
  return absl::DataLossError(absl::StrCat(
      "no running server has a replica of shard ",
      absl::StrJoin(plan.without_replica, ", "),
      "; add --allow-empty to restart them without their rows, or use `paramo "
      "shard unsafe-promote SHARD --empty` for one"));
}

std::string ToText(const Report& report) {
  std::string text =
      report.store.rebuilt()
          ? "Rebuilt the coordinator's tables and shard map from the servers.\n"
            "Jobs and snapshot schedules are not recovered: start the jobs "
            "again, and check `paramo snapshot schedules`.\n"
          : "The coordinator's state is current.\n";
  if (!report.store.missing_servers().empty()) {
    absl::StrAppend(&text, "Changes that reached only server ",
                    absl::StrJoin(report.store.missing_servers(), ", "),
                    " are not included.\n");
  }
  if (!report.shards.empty()) {
    absl::StrAppend(&text, "\n", report.shards.Table(), "\n",
                    report.tables.Table(), "\n");
  }
  if (!report.to_erase.empty()) {
    absl::StrAppend(&text,
                    "These replicas are from before an erasure. After the "
                    "recovery, repeat `paramo table erase` for: ",
                    report.to_erase, "\n");
  }
  if (report.promoted > 0) {
    absl::StrAppend(
        &text, "Recovered ", report.promoted,
        " shards. Clients must reconnect and workers rejoin.\n"
        "`paramo cluster losses` has the record of this recovery.\n");
  }
  return text;
}

std::string ToJson(const Report& report) {
  const JsonValue json = JsonValue::Object(
      {{"rebuilt", report.store.rebuilt()},
       {"missing_servers", JsonValue::Array(report.store.missing_servers())},
       {"shards", report.shards.Json()},
       {"tables", report.tables.Json()},
       {"promoted", report.promoted}});
  return json.Dump() + "\n";
}

}  // namespace

int RunClusterRecover(const Args& args) {
  RecoverFlags flags;
  Config config("paramo cluster recover",
                "recovers the coordinator's state and offline shards");
  config
      .Switch("allow-missing-servers", flags.allow_missing_servers,
              "proceed without servers that may have newer data")
      .FlagOnly();
  config
      .Switch("yes-lose-data", flags.lose_data,
              "recover offline shards, accepting the listed losses")
      .FlagOnly();
  config
      .Switch("allow-empty", flags.allow_empty,
              "restart a shard empty if no copy of it is left")
      .FlagOnly();
  flags.cluster.AddTo(config);
  config.Example("paramo cluster recover");
  config.Example("paramo cluster recover --yes-lose-data");
  if (auto status = config.ParseMain(args)) return *status;

  ClusterControl control(flags.cluster);
  const auto store = control.RecoverCluster(flags.allow_missing_servers,
                                            flags.cluster.timeout);
  if (!store.ok()) return Fail(store.status());
  Report report;
  report.store = **store;
  const absl::Status status = RecoverShards(control, flags, report);
  Print(flags.cluster.json() ? ToJson(report) : ToText(report));
  if (!status.ok()) return Fail(status);
  const absl::Status served = AwaitShardsServed(control, flags.cluster.timeout);
  if (!served.ok()) return Fail(served);
  if (!flags.cluster.json()) Print("No shard is offline.\n");
  return kExitOk;
}

}  // namespace paramo::cli
