// The coordinator's client for service SnapshotAgent.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/ids.h"
#include "common/snapshot/job_scope.h"
#include "common/tls/credentials_ptr.h"

namespace grpc {
class Channel;
}

namespace paramo {
namespace v1 {
class CapturePlan;
class ClusterState;
class CutReply;
class CutRequest;
class HoldReply;
class HoldRequest;
class PollReply;
}  // namespace v1

// The primaries of one cluster state, for one attempt. Each method calls all of
// them in parallel and waits. A server gets the request with the plan reduced
// to its own shards. The destructor cancels the attempt on the servers.
//
// Errors: ABORTED  a server is unreachable or has changed; retry
//         others   as returned by a server, with its address
class Agents {
 public:
  // Checks that every shard has a primary that responds, so that no push is
  // held for an attempt that cannot succeed. Fills `writes` unless it is null.
  static absl::StatusOr<std::unique_ptr<Agents>> Connect(
      const v1::ClusterState& state, const tls::CredentialsPtr& tls,
      WritesByJob* writes);
  ~Agents();

  absl::StatusOr<std::vector<v1::HoldReply>> Hold(
      const v1::HoldRequest& request);
  absl::StatusOr<std::vector<v1::CutReply>> Cut(const v1::CutRequest& request);
  absl::StatusOr<std::vector<v1::PollReply>> Poll();

 private:
  struct Agent {
    std::string address;
    std::shared_ptr<grpc::Channel> channel;
    std::vector<ShardId> shards;
  };

  template <typename Reply, typename Method, typename Request>
  absl::StatusOr<std::vector<Reply>> CallAll(Method method,
                                             const Request& request);
  void Restrict(v1::CapturePlan& plan, const Agent& agent) const;

  uint64_t attempt_ = 0;              // 0 until all servers have responded
  std::map<uint32_t, Agent> agents_;  // by server id
};

}  // namespace paramo
