#include "server/coordinator/tables/storage_support.h"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/latest_rule.h"
#include "common/routing/capabilities.h"
#include "common/routing/storage_formats.h"
#include "common/rules/rule_table.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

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

// Returns the options of `spec` that older servers lack, each with its name.
std::vector<std::pair<Capability, std::string>> ListNewOptions(
    const v1::TableSpec& spec) {
  std::vector<std::pair<Capability, std::string>> options;
  if (const RuleInfo* rule = FindRule(spec.rule().name())) {
    if (rule->needs) options.emplace_back(*rule->needs, "rule " + rule->name);
    for (const RuleParam& param : rule->params) {
      const auto given = spec.rule().params().find(param.name);
      if (param.needs && given != spec.rule().params().end() &&
          given->second != 0) {
        options.emplace_back(*param.needs, "the rule parameter " + param.name);
      }
    }
  }
  if (spec.max_rows() > 0) {
    options.emplace_back(Capability::kRowLimits,
                         "max_rows and alterable admission and expiry");
  }
  if (spec.storage() != v1::STORAGE_F32) {
    options.emplace_back(
        Capability::k16BitStorage,
        absl::StrCat("storage ", StorageFormatName(spec.storage())));
  }
  if (spec.rule().name() == kLatestRule) {
    options.emplace_back(Capability::kLatestRule, "data positions");
  }
  return options;
}

// Returns an option of `spec` that `server` lacks, or "".
template <typename Server>
std::string MissingOption(const Server& server, const v1::TableSpec& spec) {
  for (const auto& [capability, name] : ListNewOptions(spec)) {
    if (!HasCapability(server, capability)) return name;
  }
  return "";
}

std::string FirstReleaseFor(const v1::TableSpec& spec) {
  std::vector<Capability> needed;
  for (const auto& option : ListNewOptions(spec)) {
    needed.push_back(option.first);
  }
  return FirstReleaseWith(needed);
}

}  // namespace

bool NeedsNewServers(const v1::TableSpec& spec) {
  return !ListNewOptions(spec).empty();
}

absl::Status CheckServersSupportStorage(const v1::ClusterState& state,
                                        const v1::TableSpec& spec) {
  for (const v1::Server& server : state.servers()) {
    const std::string missing = MissingOption(server, spec);
    if (missing.empty() || IsRetired(state, server)) continue;
    return absl::FailedPreconditionError(
        absl::StrCat("server ", server.id(), " runs ", server.build(),
                     ", which lacks ", missing, "; upgrade it to ",
                     FirstReleaseFor(spec), " or later, or drain and stop it"));
  }
  return absl::OkStatus();
}

bool SupportsAllTables(const v1::RegisterServerRequest& server) {
  const auto has = [&](std::optional<Capability> needs) {
    return !needs || HasCapability(server, *needs);
  };
  for (const RuleInfo& rule : ListRules()) {
    if (!has(rule.needs) ||
        !std::ranges::all_of(rule.params, has, &RuleParam::needs)) {
      return false;
    }
  }
  return has(Capability::k16BitStorage) && has(Capability::kRowLimits) &&
         has(Capability::kLatestRule);
}

absl::Status CheckServerSupportsTables(
    const v1::ClusterState& state, const v1::RegisterServerRequest& server) {
  for (const v1::Table& table : state.tables()) {
    const std::string missing = MissingOption(server, table.spec());
    if (missing.empty()) continue;
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", table.spec().name(), " has ", missing, ", which ",
        server.build(), " lacks; upgrade this server to ",
        FirstReleaseFor(table.spec()), " or later"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
