// Service grpc.health.v1.Health, by which load balancers and Kubernetes ask
// whether a process serves.
#pragma once

#include <cstdint>

#include "common/transport/server/broadcast.h"
#include "common/transport/server/side_call.h"

namespace paramo {

// Of the process as a whole; it knows no service by name. Serving from the
// start. Threads: any, SetServing one at a time.
class Health {
 public:
  Health() { SetServing(true); }

  void SetServing(bool serving);
  // Ends every watch.
  void Stop();

  // Check and Watch; must not outlive this.
  SideService Service();

 private:
  Broadcast status_;
  uint64_t version_ = 0;
};

}  // namespace paramo
