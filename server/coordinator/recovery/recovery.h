// Detects from the servers' registrations that the coordinator's store is lost
// or stale, and collects what is needed to rebuild it.
//
//   server                          coordinator                  operator
//   RegisterServer(last state) ---> not a predecessor: suspended
//      <-- ABORTED, retries         refuses other requests
//   other servers register again -> their states are collected
//                                   rewrites the store <-------- RecoverCluster
//   RegisterServer ---------------> accepted
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"

namespace paramo {

namespace v1 {
class ClusterState;
class RecoverClusterReply;
class RecoverClusterRequest;
class RegisterServerRequest;
}  // namespace v1

// Owned by the core and used on its thread. Nothing here is stored: after a
// restart the servers report again. `state` is always the coordinator's own.
class Recovery {
 public:
  Recovery();
  ~Recovery();

  // OK, or FAILED_PRECONDITION with the reason why recovery is needed.
  const absl::Status& status() const { return status_; }

  // Returns OK when the registration may proceed.
  // Errors: ABORTED           recovery is needed; the server must keep trying
  //         INVALID_ARGUMENT  request.last_state is malformed
  //         RESOURCE_EXHAUSTED  twice kServersMax servers have reported
  absl::Status Admit(const v1::ClusterState& state,
                     const v1::RegisterServerRequest& request,
                     absl::Duration now);

  // Ends the suspension of a new cluster once the servers of the other cluster
  // have stopped calling: they may have been given the wrong address.
  void Tick(const v1::ClusterState& state, absl::Duration now);

  // Returns the state to store, and fills `reply`. Requires !status().ok().
  // Errors: UNAVAILABLE          servers have yet to report
  //         FAILED_PRECONDITION  two processes have reported as one server,
  //                              or servers of two clusters have;
  //                              those of RebuildState
  absl::StatusOr<v1::ClusterState> Plan(
      const v1::ClusterState& state, const v1::RecoverClusterRequest& request,
      absl::Duration now, v1::RecoverClusterReply* reply) const;

  // Ends the suspension and returns the registrations that were deferred.
  std::vector<v1::RegisterServerRequest> Finish();

 private:
  // Handles a server of a further cluster. That cluster replaces a reported one
  // without tables, and otherwise rules out recovery while it keeps reporting.
  void WeighOtherCluster(const v1::ClusterState& state,
                         const v1::RegisterServerRequest& request,
                         absl::Duration now);
  // Rules out recovery if `request` shows that two processes share its id.
  void NoteRival(const v1::RegisterServerRequest& request);
  // Returns the start of an error message that names who contradicts `state`.
  std::string DescribeClaimants(const v1::ClusterState& state) const;

  absl::Status status_;
  uint64_t cluster_id_ = 0;  // of the servers in reports_
  absl::Duration first_report_at_;
  absl::Duration last_report_at_;
  std::map<uint32_t, std::unique_ptr<v1::RegisterServerRequest>> reports_;
  std::map<uint32_t, std::string> displaced_;  // each id's previous address
  bool has_rivals_ = false;
  std::string other_cluster_address_;
  absl::Duration other_cluster_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
