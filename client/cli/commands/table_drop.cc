// `paramo table drop`, which names the models that use the table.
#include <algorithm>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/cli/cluster_control.h"
#include "client/cli/commands.h"
#include "client/cli/snapshot/support.h"
#include "common/base/log.h"
#include "common/tls/credentials_ptr.h"
#include "paramo/model.h"

namespace paramo::cli {
namespace {

// A drop needs only the coordinator, and may be the remedy for servers that do
// not respond. The manifests are on the servers, so they get little time.
constexpr absl::Duration kModelLookupTimeMax = absl::Seconds(5);

Result<std::vector<ModelInfo>> ListModelsBriefly(const ClusterFlags& flags) {
  ConnectOptions options;
  options.addresses = flags.Addresses();
  options.tls_dir = tls::DirectoryOf(flags.tls);
  options.timeout =
      absl::ToChronoMilliseconds(std::min(flags.timeout, kModelLookupTimeMax));
  options.deadline = options.timeout;
  const auto cluster = Cluster::Connect(options);
  if (!cluster.ok()) return cluster.status();
  return ListModels(**cluster);
}

std::vector<std::string> DescribeTableUsers(const ClusterFlags& flags,
                                            const std::string& table) {
  const auto models = ListModelsBriefly(flags);
  if (!models.ok()) {
    return {absl::StrCat("could not check whether a model uses the table: ",
                         models.status().message())};
  }
  std::vector<std::string> warnings;
  for (const ModelInfo& model : *models) {
    if (!std::ranges::binary_search(model.tables, table)) continue;
    warnings.push_back(absl::StrCat(
        "model ", Printable(model.name), " uses table ", table,
        ", and is incomplete without it; `paramo model delete` removes a whole "
        "model"));
  }
  return warnings;
}

}  // namespace

int RunTableDrop(const Args& args) {
  ClusterFlags flags;
  std::string name;
  bool yes = false;
  Config config("paramo table drop",
                "permanently deletes a table and its rows");
  config.Positional("table", name, "the table's name");
  config.Switch("yes", yes, "confirm the deletion").FlagOnly();
  flags.AddTo(config);
  config.Example("paramo table drop ads --yes");
  if (auto status = config.ParseMain(args)) return *status;
  const std::vector<std::string> warnings = DescribeTableUsers(flags, name);
  if (!yes) {
    PrintWarnings(warnings);
    Fail(absl::InvalidArgumentError(
        "this removes the rows for good; repeat it with --yes"));
    return kExitUsage;
  }
  ClusterControl control(flags);
  const absl::Status dropped = control.DropTable(name, flags.timeout);
  if (!dropped.ok()) return Fail(dropped);
  PrintWarnings(warnings);
  return ShowDone(flags, absl::StrCat("dropped ", name),
                  {{"table", name}, {"dropped", true}});
}

}  // namespace paramo::cli
