// Calls service Serving with failover, for clients and for replicas that
// forward. All of its methods only read, so a request may be sent repeatedly.
#pragma once

#include <functional>
#include <span>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/serving/replica_set.h"

namespace google::protobuf {
class MessageLite;
}

namespace paramo::serving {

// One request, which any of `replicas` may answer.
struct ReplicaCall {
  ReplicaSet* replicas = nullptr;
  const google::protobuf::MessageLite* request = nullptr;
  google::protobuf::MessageLite* reply = nullptr;
  absl::Status status = {};
};

struct CallPolicy {
  absl::Duration timeout;  // finite
  // Whether to start over after all replicas have failed transiently.
  bool repeats = true;
  std::function<bool()> cancelled = nullptr;  // polled while waiting
};

// Runs the calls concurrently on this thread, and sets the status of each.
// Returns the first error. A request that is slow (see CopyRanking), or has
// waited a quarter of the timeout, also goes to the next replica, and the first
// reply counts. Under overload, the calls may all fail with OverloadedError
// without being sent (see CallThrottle and FlightLimit).
// Errors: those of the replicas; DEADLINE_EXCEEDED if none answered; CANCELLED
absl::Status CallReplicas(const char* method, std::span<ReplicaCall> calls,
                          const CallPolicy& policy);

}  // namespace paramo::serving
