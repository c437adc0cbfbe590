#include "client/cli/snapshot/stages.h"

#include <map>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/core/control/control.h"
#include "client/snapshot/stage_names.h"
#include "common/base/log.h"
#include "common/tls/credentials.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

using TablesByStage = std::map<std::string, std::vector<std::string>>;

TablesByStage FindStages(
    const ClusterFlags& flags,
    const google::protobuf::RepeatedPtrField<v1::Table>& tables) {
  const std::string prefix =
      flags.tls == nullptr ? "" : flags.tls->Current()->identity.prefix;
  TablesByStage stages;
  for (const v1::Table& table : tables) {
    const std::string& name = table.spec().name();
    if (const auto stage = client::StageOfTable(prefix, name)) {
      stages[*stage].push_back(name);
    }
  }
  return stages;
}

std::string JoinStages(const TablesByStage& stages) {
  return absl::StrJoin(stages, ", ", [](std::string* out, const auto& stage) {
    *out += Printable(stage.first);
  });
}

}  // namespace

std::string StagesText(const ClusterFlags& flags,
                       const v1::ClusterState& state) {
  const TablesByStage stages = FindStages(flags, state.tables());
  if (stages.empty()) return "";
  return absl::StrCat("unpublished stages: ", JoinStages(stages),
                      "; `paramo snapshot unstage NAME` drops one\n");
}

int RunSnapshotUnstage(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo snapshot unstage",
                "drops the tables of a stage that was not published");
  config.Positional("stage", name, "the name that was given to --stage");
  flags.AddTo(config);
  config.Example("paramo snapshot unstage move");
  if (auto status = config.ParseMain(args)) return *status;
  client::Control control(flags.address, flags.tls);
  const auto list = control.ListTables(flags.timeout);
  if (!list.ok()) return Fail(list.status());
  const TablesByStage stages = FindStages(flags, (*list)->tables());
  const auto found = stages.find(name);
  if (found == stages.end()) {
    return Fail(absl::NotFoundError(absl::StrCat(
        "no stage is named ", Printable(name), "; the cluster has ",
        stages.empty() ? "none" : JoinStages(stages))));
  }
  const absl::Status dropped = control.DropTables(found->second, flags.timeout);
  if (!dropped.ok()) return Fail(dropped);
  return ShowDone(flags, "dropped stage " + name, {{"stage", name}});
}

}  // namespace paramo::cli
