// Probes every server that is up at the address that clients use, and reports
// the results to Liveness. Heartbeats are not enough: a server that nobody can
// reach may still be able to send them.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>

#include "common/base/periodic_thread.h"
#include "common/transport/client/data_client.h"
#include "server/coordinator/awake_time.h"
#include "server/coordinator/placement/liveness.h"

namespace paramo {

namespace v1 {
class ClusterState;
class Server;
}  // namespace v1

// Owns a thread that sends probes, another that receives the responses, and a
// connection to each server. It lives for one term of the leader.
class Prober {
 public:
  // Returns the newest state. While it returns null, no server is probed.
  using ReadState = std::function<std::shared_ptr<const v1::ClusterState>()>;
  // Takes the time until `server` answered a probe. Must not block.
  using OnRoundTrip = std::function<void(uint32_t server, absl::Duration time)>;

  // `liveness` and `time` outlive the prober.
  Prober(Liveness& liveness, AwakeTime& time, ReadState state,
         tls::CredentialsPtr tls = nullptr,
         OnRoundTrip on_round_trip = nullptr);

 private:
  struct Target {
    uint64_t incarnation = 0;
    absl::Duration connected_at;  // also set by a failed attempt
    std::unique_ptr<DataChannel> channel;
  };

  void AskAll();
  void Ask(uint64_t cluster_id, const v1::Server& server);
  std::unique_ptr<DataChannel> Connect(uint64_t cluster_id,
                                       const v1::Server& server,
                                       absl::Duration now);

  Liveness& liveness_;
  AwakeTime& time_;
  const ReadState state_;
  const tls::CredentialsPtr tls_;
  const OnRoundTrip on_round_trip_;  // may be null
  ClientExecutor executor_{/*threads=*/1};
  std::map<uint32_t, Target> targets_;  // by server; used by thread_ only

  PeriodicThread thread_;  // last: uses all of the above
};

}  // namespace paramo
