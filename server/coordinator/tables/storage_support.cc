#include "server/coordinator/tables/storage_support.h"

#include <algorithm>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/latest_rule.h"
#include "common/routing/capabilities.h"
#include "common/routing/storage_formats.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/tables/optional_rule_params.h"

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

// Returns the part of `rule` that needs Capability::kRuleOptions, or "".
std::string NewRuleOption(const v1::UpdateRule& rule) {
  if (rule.name() == "partial_rowwise_adam") return "rule partial_rowwise_adam";
  for (const std::string& name : OptionalRuleParams(rule.name())) {
    const auto param = rule.params().find(name);
    if (param != rule.params().end() && param->second != 0) {
      return absl::StrCat("the rule parameter ", name);
    }
  }
  return "";
}

// Returns an option of `spec` that `server` lacks, or "".
template <typename Server>
std::string MissingOption(const Server& server, const v1::TableSpec& spec) {
  if (std::string option = NewRuleOption(spec.rule());
      !option.empty() && !HasCapability(server, Capability::kRuleOptions)) {
    return option;
  }
  if (spec.max_rows() > 0 && !HasCapability(server, Capability::kRowLimits)) {
    return "max_rows and alterable admission and expiry";
  }
  if (spec.storage() != v1::STORAGE_F32 &&
      !HasCapability(server, Capability::k16BitStorage)) {
    return absl::StrCat("storage ", StorageFormatName(spec.storage()));
  }
  if (spec.rule().name() == "uncorrected_adam" &&
      !HasCapability(server, Capability::kUncorrectedAdam)) {
    return "rule uncorrected_adam";
  }
  if (spec.rule().name() == kLatestRule &&
      !HasCapability(server, Capability::kLatestRule)) {
    return "data positions";
  }
  return "";
}

const char* FirstReleaseWith(const v1::TableSpec& spec) {
  if (!NewRuleOption(spec.rule()).empty()) return "0.5.0";
  return spec.rule().name() == kLatestRule || spec.max_rows() > 0 ? "0.4.0"
                                                                  : "0.3.0";
}

}  // namespace

bool NeedsNewServers(const v1::TableSpec& spec) {
  const v1::Server without_capabilities;
  return !MissingOption(without_capabilities, spec).empty();
}

absl::Status CheckServersSupportStorage(const v1::ClusterState& state,
                                        const v1::TableSpec& spec) {
  for (const v1::Server& server : state.servers()) {
    const std::string missing = MissingOption(server, spec);
    if (missing.empty() || IsRetired(state, server)) continue;
    return absl::FailedPreconditionError(absl::StrCat(
        "server ", server.id(), " runs ", server.build(), ", which lacks ",
        missing, "; upgrade it to ", FirstReleaseWith(spec),
        " or later, or drain and stop it"));
  }
  return absl::OkStatus();
}

bool SupportsAllTables(const v1::RegisterServerRequest& server) {
  return HasCapability(server, Capability::k16BitStorage) &&
         HasCapability(server, Capability::kUncorrectedAdam) &&
         HasCapability(server, Capability::kRowLimits) &&
         HasCapability(server, Capability::kRuleOptions) &&
         HasCapability(server, Capability::kLatestRule);
}

absl::Status CheckServerSupportsTables(
    const v1::ClusterState& state, const v1::RegisterServerRequest& server) {
  for (const v1::Table& table : state.tables()) {
    const std::string missing = MissingOption(server, table.spec());
    if (missing.empty()) continue;
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", table.spec().name(), " has ", missing, ", which ",
        server.build(), " lacks; upgrade this server to ",
        FirstReleaseWith(table.spec()), " or later"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
