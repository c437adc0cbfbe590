// Hands the cluster state to whoever watches it: service Cluster of
// control.proto, the same in the coordinator and in every server.
#pragma once

#include <memory>
#include <string>

#include "common/base/mutex.h"
#include "common/transport/client/state_delta.h"
#include "common/transport/server/broadcast.h"
#include "common/transport/server/side_call.h"

namespace paramo {

namespace v1 {
class ClusterState;
}

// Owned by a composition root; must outlive the server that has its methods.
// Threads: any.
class StateWatch {
 public:
  // To be served beside the data plane.
  SideService Service();

  // The state is now this one; a version that is not newer is ignored. Slow
  // watchers skip versions.
  void Publish(std::shared_ptr<const v1::ClusterState> state);
  // Null before the first Publish and after Withdraw.
  std::shared_ptr<const v1::ClusterState> state() const;

  // The state is no longer ours to hand out: ends every watch with UNAVAILABLE
  // and `why`, and those to come, until the next Publish.
  void Withdraw(const std::string& why);

  // Ends every watch with UNAVAILABLE, and those to come.
  void Stop();

 private:
  void Watch(std::shared_ptr<SideCall> call, const std::string& request);

  mutable Mutex mu_;  // held while the broadcast is told, for the order
  std::shared_ptr<const v1::ClusterState> state_ ABSL_GUARDED_BY(mu_);
  bool stopped_ ABSL_GUARDED_BY(mu_) = false;
  StateEncoder encoder_;
  Broadcast broadcast_;
};

}  // namespace paramo
