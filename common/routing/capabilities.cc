#include "common/routing/capabilities.h"

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>

#include "absl/strings/numbers.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "absl/strings/string_view.h"
#include "absl/strings/strip.h"
#include "common/base/check.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo {
namespace {

using Version = std::array<uint32_t, 3>;

struct Definition {
  Capability capability;
  const char* name;  // stored and sent, so it never changes
  Version since;     // the first release that has it
};

constexpr auto kDefinitions = std::to_array<Definition>({
    {Capability::kRowLifecycle, "row_lifecycle", {0, 2, 0}},
    {Capability::kSnapshots, "snapshots", {0, 2, 0}},
    {Capability::kBundles, "bundles", {0, 3, 0}},
    {Capability::k16BitStorage, "16_bit_storage", {0, 3, 0}},
    {Capability::kUncorrectedAdam, "uncorrected_adam", {0, 3, 0}},
    {Capability::kTableCopies, "table_copies", {0, 4, 0}},
    {Capability::kLatestRule, "latest_rule", {0, 4, 0}},
    {Capability::kRefresh, "refresh", {0, 4, 0}},
    {Capability::kSearchFilters, "search_filters", {0, 4, 0}},
    {Capability::kRowLimits, "row_limits", {0, 4, 0}},
    {Capability::kRebuildLimit, "rebuild_limit", {0, 5, 0}},
    {Capability::kRuleOptions, "rule_options", {0, 5, 0}},
    {Capability::kScopedHolds, "scoped_holds", {0, 5, 0}},
    {Capability::kSessionLeases, "session_leases", {0, 6, 0}},
    {Capability::kQuotas, "quotas", {0, 6, 0}},
    {Capability::kMemberRemoval, "member_removal", {0, 7, 0}},
    {Capability::kDeletedCopies, "deleted_copies", {0, 7, 0}},
    {Capability::kStorageReport, "storage_report", {0, 8, 0}},
    {Capability::kRowTags, "row_tags", {0, 8, 0}},
});
static_assert(kDefinitions.size() <= kCapabilitiesMax);

std::optional<Version> ParseBuild(absl::string_view build) {
  if (!absl::ConsumePrefix(&build, "paramo ")) return std::nullopt;
  const std::vector<absl::string_view> parts =
      absl::StrSplit(build.substr(0, build.find(' ')), '.');
  Version version = {};
  if (parts.size() != version.size()) return std::nullopt;
  for (size_t i = 0; i < version.size(); ++i) {
    if (!absl::SimpleAtoi(parts[i], &version[i])) return std::nullopt;
  }
  return version;
}

const Definition& DefinitionOf(Capability capability) {
  const auto definition =
      std::ranges::find(kDefinitions, capability, &Definition::capability);
  PARAMO_CHECK(definition != kDefinitions.end());
  return *definition;
}

template <typename Process>
bool Has(const Process& process, Capability capability) {
  const Definition& definition = DefinitionOf(capability);
  if (const auto& names = process.capabilities(); !names.empty()) {
    return std::find(names.begin(), names.end(), definition.name) !=
           names.end();
  }
  const std::optional<Version> version = ParseBuild(process.build());
  return version.has_value() && *version >= definition.since;
}

}  // namespace

std::vector<std::string> AdvertisedCapabilities() {
  std::vector<std::string> names;
  names.reserve(kDefinitions.size());
  for (const Definition& definition : kDefinitions) {
    names.emplace_back(definition.name);
  }
  return names;
}

std::string FirstReleaseWith(const std::vector<Capability>& capabilities) {
  Version first = {0, 1, 0};
  for (const Capability capability : capabilities) {
    first = std::max(first, DefinitionOf(capability).since);
  }
  return absl::StrJoin(first, ".");
}

bool HasCapability(const v1::Server& server, Capability capability) {
  return Has(server, capability);
}

bool HasCapability(const v1::RegisterServerRequest& request,
                   Capability capability) {
  return Has(request, capability);
}

bool HasCapability(const v1::StatsReply& stats, Capability capability) {
  return Has(stats, capability);
}

}  // namespace paramo
