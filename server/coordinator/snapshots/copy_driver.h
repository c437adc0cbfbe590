// The coordinator's side of copying tables on the servers.
// See docs/internals/snapshots.md.
#pragma once

#include <map>
#include <memory>

#include "common/base/mutex.h"
#include "common/tls/identity.h"
#include "server/coordinator/snapshots/cluster_cut.h"

namespace paramo {
namespace v1 {
class CopyId;
class ListOperationsReply;
class StartCopyRequest;
}  // namespace v1

// Runs each copy once, on its own thread. Copies are not stored or retried: a
// failed one has written to its staging tables, so the client starts anew.
//
// Life: that of the process. Threads: any. No method blocks.
class CopyDriver {
 public:
  CopyDriver(const Leadership& leadership, const Clock& clock,
             Attempts& attempts, tls::CredentialsPtr tls);
  ~CopyDriver();

  // Snapshots.StartCopy and Snapshots.PollCopy of snapshot.proto.
  absl::Status Start(const tls::Identity& caller,
                     const v1::StartCopyRequest& request,
                     const v1::ClusterState& state, v1::CopyId& reply);
  absl::Status Poll(const tls::Identity& caller, const v1::CopyId& request,
                    v1::SnapshotProgress& progress);

  // Adds the copies that have not ended.
  void AddOperations(v1::ListOperationsReply& list);
  // For an operator. Errors: NOT_FOUND  the copy has ended
  absl::Status Cancel(uint64_t id);

 private:
  struct Copy;

  void Run(uint64_t id, Copy& copy);
  absl::Status Report(Copy& copy, const v1::SnapshotProgress& progress,
                      absl::Duration wait);

  const Leadership& leadership_;
  const Clock& clock_;
  Attempts& attempts_;
  const tls::CredentialsPtr tls_;

  Mutex mu_;
  CondVar changed_;
  // An entry stays until its copy has ended and is no longer polled.
  std::map<uint64_t, std::unique_ptr<Copy>> copies_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
