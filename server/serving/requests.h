// The state that all requests have, and the search over this replica's rows and
// one replica of each other shard, at the same version.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "client/loading/loaded_version.h"
#include "common/serving/replica_call.h"
#include "common/tls/identity.h"
#include "server/serving/admission/request_memory.h"
#include "server/serving/admission/work_queue.h"
#include "server/serving/peers.h"

namespace paramo::v1 {
class RetrieveReply;
class RetrieveRequest;
class ServingTarget;
}  // namespace paramo::v1

namespace paramo::serving {

// The state of one request. Threads: one.
struct RequestScope {
  // Errors: PERMISSION_DENIED  the caller's prefix does not cover `name`
  absl::Status CheckAccess(const std::string& name) const;
  // Errors: those of LoadedVersion::FindTable and CheckAccess
  absl::StatusOr<const LayeredTable*> OpenTable(const std::string& name) const;
  // Replaces the request's reservation. Errors: RESOURCE_EXHAUSTED
  absl::Status Reserve(size_t bytes);
  WorkQueue::Demand Demand(WorkQueue::Size size) const;
  void SetForwardTarget(uint32_t shard, v1::ServingTarget& target) const;

  Peers& peers;
  Budget& budget;
  WorkQueue& queue;
  tls::Identity caller;
  bool is_forwarded = false;
  CallPolicy forwarding = {};
  VersionPtr version = nullptr;
  BudgetCharge charge = {};
};

absl::Status MalformedPeerReply();

WorkQueue::Size MeasureSearch(const v1::RetrieveRequest& request);

// Errors: see serving.proto
absl::Status AnswerRetrieve(RequestScope& scope,
                            const v1::RetrieveRequest& request,
                            v1::RetrieveReply& reply);

}  // namespace paramo::serving
