// Service Search of search.proto: ranks the rows of the shards served here.
#pragma once

#include <cstdint>
#include <functional>
#include <vector>

#include "absl/status/status.h"
#include "common/metrics/metrics.h"
#include "common/tls/denial_log.h"
#include "common/transport/server/live_calls.h"
#include "common/transport/server/side_call.h"
#include "server/shard/shard.h"

namespace paramo {

namespace v1 {
class TopKReply;
class TopKRequest;
}  // namespace v1

// Each page has a thread, kAdminCallsMax at once. The thread takes the strand
// only to copy a small batch of rows, and scores the batch outside it. Nothing
// is kept between pages. `metrics` and the shards must outlive the service.
class SearchService {
 public:
  // Returns the server's shards by id, or none while it is starting.
  using Shards = std::function<std::vector<Shard*>()>;

  SearchService(MetricsRegistry& metrics, Shards shards);
  // Waits for the pages in progress.
  ~SearchService() { running_.WaitForNone(); }

  // To be served; must not outlive this.
  SideService Service();

 private:
  absl::Status TopK(const v1::TopKRequest& request, v1::TopKReply& reply,
                    const tls::Identity& caller);

  const Shards shards_;
  const uint64_t nonce_;  // tells this process's cursors from others
  tls::DenialLog denials_;
  Counter& pages_;
  LiveCalls running_;
};

}  // namespace paramo
