// `paramo table ...`, except the commands that have a file of their own.
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/cluster_control.h"
#include "client/cli/commands.h"
#include "client/cli/commands/limit_effect.h"
#include "client/cli/commands/table_rows.h"
#include "client/cli/commands/table_spec.h"
#include "client/cli/describe.h"
#include "client/core/control/control.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/routing/features.h"
#include "common/rules/rule_table.h"
#include "paramo/tensor.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

int ShowTable(const ClusterFlags& flags, const v1::Table& table) {
  Records records = EmptyTableRecords();
  AddTable(table, records);
  Print(flags.json() ? records.Json().Dump() + "\n" : records.Table());
  return kExitOk;
}

// The flags of `table alter` that bound its rows. Below 0: not given.
struct RowLimitFlags {
  int64_t admit_after = -1;
  absl::Duration expire_after = -absl::Seconds(1);
  int64_t max_rows = -1;

  void AddTo(Config& config) {
    config
        .Int("admit-after", admit_after, {1, UINT32_MAX},
             "pushes that a key needs to get a row")
        .Default("unchanged")
        .FlagOnly();
    config
        .Duration("expire-after", expire_after,
                  {absl::ZeroDuration(), absl::Hours(24 * 3650)},
                  "delete rows not updated for this long; 0s disables expiry")
        .Default("unchanged")
        .FlagOnly();
    config
        .Int("max-rows", max_rows, {0, INT64_MAX},
             "the most rows to keep; 0 removes the limit")
        .Default("unchanged")
        .FlagOnly();
  }

  void Fill(v1::AlterTableRequest& request) const {
    if (admit_after >= 0) {
      request.set_admit_after(static_cast<uint32_t>(admit_after));
    }
    if (expire_after >= absl::ZeroDuration()) {
      request.set_expire_after_seconds(static_cast<uint32_t>(
          absl::ToInt64Seconds(absl::Ceil(expire_after, absl::Seconds(1)))));
    }
    if (max_rows >= 0) request.set_max_rows(static_cast<uint64_t>(max_rows));
  }
};

}  // namespace

int RunTableCreate(const Args& args) {
  ClusterFlags flags;
  TableFlags table;
  v1::TableSpec spec;
  Config config("paramo table create",
                "creates a table, unless an identical one exists");
  config.Positional("name", table.name,
                    "the table's name: [a-z0-9][a-z0-9._-]*");
  config
      .Int("dim", table.dim, {1, kDimMax},
           "the number of floats in a sparse table's row")
      .Default("")
      .FlagOnly();
  const std::string rules = absl::StrJoin(ListOfferedRules(), ", ");
  config.Choice("rule", table.rule, ListOfferedRules(), rules.c_str())
      .Unit("RULE")
      .FlagOnly();
  config
      .Texts("param", table.params, "a hyperparameter of the rule; repeatable")
      .Unit("NAME=NUMBER")
      .FlagOnly();
  config.Text("init", table.init, "such as normal:A or uniform:LOW,HIGH")
      .Unit("KIND")
      .FlagOnly();
  config
      .Text("tensor", table.tensor,
            "create a dense tensor, for example 784,256")
      .Unit("SHAPE")
      .FlagOnly();
  static_assert(kTensorDimDefault == 4096, "the default of --block");
  config
      .Int("block", table.block, {1, kDimMax},
           "elements in each row of a tensor")
      .Default("4096")
      .FlagOnly();
  config
      .Text("non-finite", table.non_finite,
            "NaN or inf: reject, skip or clip:MAX")
      .Unit("POLICY")
      .FlagOnly();
  config.Int("seed", table.seed, {}, "the initializer's seed")
      .Default("any")
      .FlagOnly();
  config
      .Choice("durability", table.durability,
              {"replicated", "logged", "synced"},
              "replicated, logged or synced")
      .Unit("LEVEL")
      .FlagOnly();
  config
      .Choice("codec", table.codec, CodecNames(),
              "wire format: f32, f16, bf16 or int8")
      .Unit("CODEC")
      .FlagOnly();
  config
      .Choice("storage", table.storage, StorageNames(),
              "the format of stored values")
      .FlagOnly();
  config
      .Size("memory-budget", table.memory_budget, {0, INT64_MAX},
            "memory for rows, such as 512MiB")
      .Default("none")
      .FlagOnly();
  config
      .Int("admit-after", table.admit_after, {1, UINT32_MAX},
           "pushes that a key needs to get a row")
      .FlagOnly();
  config
      .Duration("expire-after", table.expire_after,
                {absl::ZeroDuration(), absl::Hours(24 * 3650)},
                "delete rows not updated for this long")
      .Default("never")
      .FlagOnly();
  config
      .Int("max-rows", table.max_rows, {0, INT64_MAX},
           "drop the oldest rows beyond this")
      .Default("none")
      .FlagOnly();
  table.gradients.AddTo(config);
  flags.AddTo(config);
  config.Check([&] { return ReadTableSpec(table, spec); });
  config.Example(
      "paramo table create ads --dim 64 --rule adagrad --param lr=0.05");
  config.Example(
      "paramo table create w0 --tensor 784,256 --init xavier:784,256");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  auto reply = control.CreateTable(spec, flags.timeout);
  if (absl::IsAlreadyExists(reply.status())) {
    return Fail(absl::AlreadyExistsError(absl::StrCat(
        reply.status().message(), "; choose another name, or drop it first")));
  }
  if (!reply.ok()) return Fail(reply.status());
  return ShowTable(flags, (*reply)->table());
}

int RunTableList(const Args& args) {
  ClusterFlags flags;
  Config config("paramo table list", "lists the tables of a cluster");
  flags.AddTo(config);
  config.Example("paramo table list --output json");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  auto reply = control.ListTables(flags.timeout);
  if (!reply.ok()) return Fail(reply.status());
  Records records = EmptyTableRecords();
  for (const v1::Table& table : (*reply)->tables()) AddTable(table, records);
  if (flags.json()) {
    Print(records.Json().Dump() + "\n");
  } else {
    Print(records.empty() ? "no tables; paramo table create makes one\n"
                          : records.Table());
  }
  return kExitOk;
}

int RunTableDescribe(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo table describe", "shows a table's settings");
  config.Positional("table", name, "the table's name");
  flags.AddTo(config);
  config.Example("paramo table describe ads");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  auto table = control.DescribeTable(name, flags.timeout);
  if (!table.ok()) return Fail(table.status());
  return ShowTable(flags, **table);
}

int RunTableAlter(const Args& args) {
  ClusterFlags flags;
  std::string name;
  std::string rule;
  std::string non_finite;
  std::vector<std::string> params;
  int64_t memory_budget = -1;
  GradientFlags gradients;
  RowLimitFlags limits;
  bool yes = false;
  v1::AlterTableRequest request;
  Config config("paramo table alter", "changes a table's settings");
  config.Positional("table", name, "the table's name");
  config.Text("rule", rule, "another rule with the same optimizer state")
      .FlagOnly();
  config.Texts("param", params, "a hyperparameter of the rule; repeatable")
      .Unit("NAME=NUMBER")
      .FlagOnly();
  config
      .Text("non-finite", non_finite,
            "for NaN or inf: reject, skip or clip:MAX")
      .Unit("POLICY")
      .FlagOnly();
  config
      .Size("memory-budget", memory_budget, {0, INT64_MAX},
            "memory for rows, such as 512MiB; 0 removes the limit")
      .Default("unchanged")
      .FlagOnly();
  limits.AddTo(config);
  config.Switch("yes", yes, "confirm a limit that deletes most rows")
      .FlagOnly();
  gradients.AddTo(config);
  flags.AddTo(config);
  config.Check([&]() -> absl::Status {
    request.set_name(name);
    limits.Fill(request);
    if (memory_budget >= 0) {
      request.set_memory_budget(static_cast<uint64_t>(memory_budget));
    }
    if (!rule.empty()) request.mutable_rule()->set_name(rule);
    if (!params.empty()) {
      PARAMO_RETURN_IF_ERROR(ReadParams(params, *request.mutable_rule()));
    }
    if (!non_finite.empty()) {
      PARAMO_RETURN_IF_ERROR(
          ReadNonFinite(non_finite, *request.mutable_non_finite()));
    }
    PARAMO_RETURN_IF_ERROR(ReadGradientFlags(gradients, request));
    if (request.has_rule() || request.has_non_finite() || gradients.any() ||
        request.has_memory_budget() || AltersRowLimits(request)) {
      return absl::OkStatus();
    }
    return absl::InvalidArgumentError(
        "nothing to change; give --param, --rule, --non-finite, --clipping, "
        "--schedule, --staleness-scaling, --delay-compensation, "
        "--admit-after, --expire-after, --max-rows or --memory-budget");
  });
  config.Example("paramo table alter ads --param lr=0.01");
  config.Example("paramo table alter ads --schedule warmup:500+cosine:10000");
  if (auto status = config.ParseMain(args)) return *status;
  if (!yes) {
    const auto effect = EstimateAlteration(flags, request);
    if (!effect.ok()) return Fail(effect.status());
    if (effect->deletes_most()) {
      Fail(absl::InvalidArgumentError(absl::StrCat(
          "this removes about ", effect->deleted, " of the table's ",
          effect->rows, " rows for good; repeat it with --yes")));
      return kExitUsage;
    }
  }
  ClusterControl control(flags);
  if (request.has_rule() && request.rule().name().empty()) {
    // Parameters alone are for the rule that the table has.
    auto table = control.DescribeTable(name, flags.timeout);
    if (!table.ok()) return Fail(table.status());
    request.mutable_rule()->set_name((*table)->spec().rule().name());
    for (const auto& param : (*table)->spec().rule().params()) {
      request.mutable_rule()->mutable_params()->insert(param);
    }
  }
  auto altered = control.AlterTable(request, flags.timeout);
  if (!altered.ok()) return Fail(altered.status());
  return ShowTable(flags, **altered);
}

}  // namespace paramo::cli
