// Service Hints of hints.proto: hands announced keys to their shards.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "common/tls/denial_log.h"
#include "common/transport/server/side_call.h"
#include "server/shard/shard.h"

namespace paramo {

// Must outlive the shards, which charge its memory. Threads: any.
class HintService {
 public:
  struct Options {
    // Null while the server is starting.
    std::function<std::shared_ptr<const ClusterView>()> view;
    std::function<std::vector<Shard*>()> shards;  // by id
    Budget* requests = nullptr;
    size_t memory_bytes = 0;  // for remembering the announced keys
  };

  HintService(MetricsRegistry& metrics, Options options);

  // To be served; must not outlive this.
  SideService Service();

 private:
  class Call;

  absl::Status Announce(const std::shared_ptr<Call>& call,
                        const std::string& bytes);

  const Options options_;
  Budget memory_;
  tls::DenialLog denials_;
};

}  // namespace paramo
