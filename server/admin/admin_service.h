// What an operator asks one server: statistics, checksums, keys. Service Admin
// of admin.proto.
#pragma once

#include <functional>
#include <optional>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/health/troubles.h"
#include "common/metrics/metrics.h"
#include "common/tls/denial_log.h"
#include "common/transport/server/live_calls.h"
#include "common/transport/server/side_call.h"
#include "server/shard/shard.h"

namespace paramo {

class TableUsage;

namespace v1 {
class ChecksumReply;
class ChecksumRequest;
class ListKeysReply;
class ListKeysRequest;
class StatsReply;
class StatsRequest;
}  // namespace v1

// Runs a function on the strand of one shard, or of each in turn, and waits.
using ForEachShard = std::function<void(
    std::optional<ShardId> only, const std::function<void(Shard&)>& read)>;

// `metrics` and what `for_each` reaches must outlive it. An answer waits for
// the strands, so it has a thread while it is made; kAdminCallsMax at once.
class AdminService {
 public:
  AdminService(MetricsRegistry& metrics, ForEachShard for_each,
               health::Troubles* troubles = nullptr,
               const TableUsage* usage = nullptr,
               std::function<bool()> has_final_files = nullptr);
  // Waits for the answers being made.
  ~AdminService() { running_.WaitForNone(); }

  // To be served; must not outlive this.
  SideService Service();

 private:
  absl::Status Stats(const v1::StatsRequest& request, v1::StatsReply& reply,
                     const tls::Identity& caller);
  absl::Status Checksum(const v1::ChecksumRequest& request,
                        v1::ChecksumReply& reply, const tls::Identity& caller);
  absl::Status ListKeys(const v1::ListKeysRequest& request,
                        v1::ListKeysReply& reply, const tls::Identity& caller);

  MetricsRegistry& metrics_;
  const ForEachShard for_each_;
  health::Troubles* const troubles_;  // may be null
  const TableUsage* const usage_;     // may be null
  const std::function<bool()> has_final_files_;  // may be null
  const absl::Duration started_;
  tls::DenialLog denials_{metrics_};
  Counter& listings_ = metrics_.AddCounter(
      "paramo_key_listings_total", "Requests to list the keys of a table.");
  LiveCalls running_;
};

}  // namespace paramo
