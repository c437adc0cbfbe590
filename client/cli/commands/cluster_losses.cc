// `paramo cluster losses`: lists the recoveries that may have lost acknowledged
// pushes, and acknowledges them.
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/cluster_control.h"
#include "client/cli/commands.h"
#include "client/cli/describe.h"
#include "common/base/slice.h"
#include "common/routing/losses.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

JsonValue LossJson(const v1::ClusterState& state, const v1::DataLoss& loss) {
  const auto names = [&](std::span<const uint32_t> ids) {
    return JsonValue::Array(ListTableNames(state, ids));
  };
  return JsonValue::Object(
      {{"id", loss.id()},
       {"time", FormatLossTime(loss)},
       {"cause", DescribeLossCause(loss)},
       {"shards", JsonValue::Array(loss.shards())},
       {"tables", names(SpanOf(loss.tables()))},
       {"erase_again", names(SpanOf(loss.tables_to_erase_again()))}});
}

std::string LossText(const v1::ClusterState& state, const v1::DataLoss& loss) {
  const std::string erased = absl::StrJoin(
      ListTableNames(state, SpanOf(loss.tables_to_erase_again())), ", ");
  return absl::StrCat(
      FormatLossTime(loss), ": ", loss.shards_size(), " of ",
      state.shard_count(),
      " shards may have lost acknowledged pushes\n  cause:       ",
      DescribeLossCause(loss), "\n  tables:      ",
      absl::StrJoin(ListTableNames(state, SpanOf(loss.tables())), ", "),
      erased.empty() ? "" : "\n  erase again: ", erased, "\n");
}

}  // namespace

int RunClusterLosses(const Args& args) {
  ClusterFlags flags;
  bool acknowledge = false;
  Config config("paramo cluster losses",
                "lists the recoveries that may have lost acknowledged pushes");
  config
      .Switch("acknowledge", acknowledge,
              "end the warnings, and delete the listed records")
      .FlagOnly();
  flags.AddTo(config);
  config.Example("paramo cluster losses");
  config.Example("paramo cluster losses --acknowledge");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  const auto fetched = control.State(flags.timeout);
  if (!fetched.ok()) return Fail(fetched.status());
  v1::ClusterState& state = **fetched;
  KeepOwnTables(flags.tls, state);
  std::vector<uint64_t> ids;
  std::vector<std::string> entries;
  JsonValue json = JsonValue::Array();
  for (const v1::DataLoss& loss : state.losses()) {
    if (ListTableNames(state, SpanOf(loss.tables())).empty()) continue;
    ids.push_back(loss.id());
    entries.push_back(LossText(state, loss));
    json.Append(LossJson(state, loss));
  }
  if (flags.json()) {
    Print(json.Dump() + "\n");
  } else {
    Print(ids.empty() ? "no unacknowledged losses\n"
                      : absl::StrJoin(entries, "\n"));
  }
  if (!acknowledge || ids.empty()) return kExitOk;
  const absl::Status status = control.AcknowledgeLosses(ids, flags.timeout);
  if (!status.ok()) return Fail(status);
  if (!flags.json()) Print("\nThe listed losses are acknowledged.\n");
  return kExitOk;
}

}  // namespace paramo::cli
