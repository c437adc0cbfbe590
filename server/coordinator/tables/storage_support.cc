#include "server/coordinator/tables/storage_support.h"

#include <algorithm>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/routing/storage_formats.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

// A retired server is drained, down, and a replica of no shard.
bool IsRetired(const v1::ClusterState& state, const v1::Server& server) {
  if (!server.drained() || server.status() == v1::SERVER_STATUS_UP) {
    return false;
  }
  const auto on_server = [&](const v1::Replica& replica) {
    return replica.server() == server.id();
  };
  return std::ranges::none_of(state.shards(), [&](const v1::Shard& shard) {
    return std::ranges::any_of(shard.in_sync(), on_server) ||
           std::ranges::any_of(shard.learners(), on_server);
  });
}

// What releases before 0.3.0 lack of `spec`, or "".
std::string NewOption(const v1::TableSpec& spec) {
  if (spec.storage() != v1::STORAGE_F32) {
    return absl::StrCat("storage ", StorageFormatName(spec.storage()));
  }
  return spec.rule().name() == "uncorrected_adam" ? "rule uncorrected_adam"
                                                  : "";
}

}  // namespace

bool NeedsNewServers(const v1::TableSpec& spec) {
  return !NewOption(spec).empty();
}

absl::Status CheckServersSupportStorage(const v1::ClusterState& state,
                                        const v1::TableSpec& spec) {
  if (!NeedsNewServers(spec)) return absl::OkStatus();
  for (const v1::Server& server : state.servers()) {
    if (!Lacks16BitStorage(server.build()) || IsRetired(state, server)) {
      continue;
    }
    return absl::FailedPreconditionError(
        absl::StrCat("server ", server.id(), " runs ", server.build(),
                     ", which lacks ", NewOption(spec),
                     "; upgrade it to 0.3.0 or later, or drain and stop it"));
  }
  return absl::OkStatus();
}

absl::Status CheckBuildSupportsTables(const v1::ClusterState& state,
                                      absl::string_view build) {
  if (!Lacks16BitStorage(build)) return absl::OkStatus();
  for (const v1::Table& table : state.tables()) {
    if (!NeedsNewServers(table.spec())) continue;
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", table.spec().name(), " has ", NewOption(table.spec()),
        ", which ", build, " lacks; upgrade this server to 0.3.0 or later"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
