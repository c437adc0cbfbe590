// The quotas of the cluster, and what their prefixes use
// (docs/internals/quotas.md). A pure state machine: no threads, clock or disk.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>

#include "absl/status/status.h"
#include "absl/time/time.h"

namespace paramo {
namespace v1 {
class ClusterState;
class CreateTableRequest;
class ListQuotasReply;
class PublishRestoreRequest;
class Quota;
class QuotaReport;
class SetQuotaRequest;
class StoredCluster;
}  // namespace v1

// From CLOSING to CLOSED. Pushes that are not marked as admitted have this time
// to reach all their shards.
inline constexpr absl::Duration kQuotaClosingTime = absl::Milliseconds(500);

// Admitted steps may add a tenth of the limit to a full quota, and at least
// this much: 64 workers x 4 steps in flight x 1 MiB of new rows.
inline constexpr uint64_t kStepAllowanceBytesMin = uint64_t{256} << 20;

// Owns the servers' reports. The quotas themselves are in the StoredCluster.
// Each `state` argument is the published cluster state.
//
// Invariants: (1) the quotas are ascending by prefix, and no prefix starts with
// another; (2) a count that lacks shards can fill a quota, but not open it.
class Quotas {
 public:
  // Calls `store` after each change to `cluster`, which outlives it.
  Quotas(v1::StoredCluster& cluster, std::function<void()> store);
  ~Quotas();

  // Errors: those of Coordinator.SetQuota
  absl::Status Set(const v1::SetQuotaRequest& request, v1::Quota& result);

  void OnReport(uint32_t server, const v1::QuotaReport& report);

  // Sums the reports, and moves quotas between their stages. For an unchanged
  // state it does so ten times a second at most.
  void Review(const v1::ClusterState& state, absl::Duration now);

  // Errors: RESOURCE_EXHAUSTED  the request adds a table to a full quota
  absl::Status CheckNewTables(const v1::CreateTableRequest& request,
                              const v1::ClusterState& state) const;
  absl::Status CheckPublication(const v1::PublishRestoreRequest& request,
                                const v1::ClusterState& state) const;

  void FillList(v1::ListQuotasReply& reply) const;

 private:
  struct Use {
    uint64_t stored_bytes = 0;
    uint64_t bookkeeping_bytes = 0;  // a part of stored_bytes
    double bytes_per_second = 0;
    double wait_seconds = 0;
    uint32_t uncounted_shards = ~0U;
  };

  absl::Status CheckNewPrefix(const std::string& prefix) const;
  void SumReports(const v1::ClusterState& state);
  // Returns whether it has changed `quota`.
  bool Advance(v1::Quota& quota, absl::Duration now);
  Use UseOf(const std::string& prefix) const;

  v1::StoredCluster& cluster_;
  const std::function<void()> store_;
  std::map<uint32_t, std::unique_ptr<v1::QuotaReport>> reports_;  // by server
  std::map<std::string, Use> uses_;                               // by prefix
  std::map<std::string, absl::Duration> closing_since_;
  uint64_t reviewed_version_ = 0;
  absl::Duration reviewed_at_;
};

}  // namespace paramo
