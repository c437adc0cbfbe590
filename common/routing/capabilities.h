// The features that differ between releases. Every feature gate asks here, and
// nothing else interprets a build string (docs/internals/coordinator.md).
#pragma once

#include <cstddef>
#include <string>
#include <vector>

namespace paramo {

namespace v1 {
class RegisterServerRequest;
class Server;
class StatsReply;
}  // namespace v1

// Each value has a row in the table in capabilities.cc.
enum class Capability {
  kRowLifecycle,  // assign, delete, admission, expiry and their log records
  kSnapshots,     // service SnapshotAgent
  kBundles,       // sections of several tables
  k16BitStorage,
  kUncorrectedAdam,
  kTableCopies,  // CutRequest.copies
  kLatestRule,
  kRefresh,        // SECTION_FLAG_REFRESH
  kSearchFilters,  // TopKRequest.allow and exclude
  kRowLimits,      // TableSpec.max_rows; altered admission and expiry
  kRebuildLimit,   // ClusterState.rebuild_bytes_per_second
  kRuleOptions,    // see common/rules/rule_table.cc
  kScopedHolds,    // HoldRequest.scope; several writers for one store
  kSessionLeases,  // SessionRecord.released; HeartbeatRequest.active_sessions
  kQuotas,         // ClusterState.quotas
  kMemberRemoval,  // MembershipRecord.removed
  kDeletedCopies,  // a primary follows rule 3.17
  kStorageReport,  // HeartbeatRequest.storage
  kRowTags,        // SECTION_FORM_TAGS
};

// Every server's list is part of the cluster state, so its size is bounded.
inline constexpr size_t kCapabilitiesMax = 64;
inline constexpr size_t kCapabilityBytesMax = 32;

// Returns the names that a process of this build advertises.
std::vector<std::string> AdvertisedCapabilities();

// Returns the first release that has all `capabilities`, such as "0.5.0".
std::string FirstReleaseWith(const std::vector<Capability>& capabilities);

// Whether a process has `capability`. Its advertised list decides. If the list
// is empty, it has the capabilities of the newest release that is not later
// than its build, or none if the build is not "paramo X.Y.Z [anything]".
bool HasCapability(const v1::Server& server, Capability capability);
bool HasCapability(const v1::RegisterServerRequest& request,
                   Capability capability);
bool HasCapability(const v1::StatsReply& stats, Capability capability);

}  // namespace paramo
