// Reads the cluster state from whoever hands it out (state_watch.h).
#pragma once

#include <memory>

#include "absl/status/status.h"

namespace grpc {
class Channel;
class ClientContext;
}  // namespace grpc

namespace paramo {

namespace v1 {
class ClusterState;
class WatchRequest;
}  // namespace v1

class ClientExecutor;

// One Cluster.Watch call. `executor` and `context` outlive it; the latter's
// TryCancel ends the call, from any thread at any time.
//
// Threads: one, not the executor's. It waits outside gRPC: threads that wait
// inside take turns at the process's one epoll set, and what comes for a
// channel then costs two switches of threads more.
class StateReader {
 public:
  StateReader(ClientExecutor& executor, std::shared_ptr<grpc::Channel> channel,
              grpc::ClientContext& context, const v1::WatchRequest& request);
  ~StateReader();
  StateReader(const StateReader&) = delete;
  StateReader& operator=(const StateReader&) = delete;

  // Waits for the next state; false when none follows. The first one makes the
  // call, which waits for a connection and for leave to send: for as long as a
  // peer, or what was damaged on the way, pleases.
  //
  // If several states have arrived, only the newest is returned, so a slow
  // caller does not fall further and further behind.
  bool Read(v1::ClusterState& state);
  // Why none does; once, after Read returned false.
  // Errors: DATA_LOSS  a state was damaged on the way
  absl::Status Finish();

 private:
  struct Impl;
  std::unique_ptr<Impl> impl_;
};

}  // namespace paramo
