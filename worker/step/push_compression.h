// Top-k and sign compression for strategy ps.
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <vector>

#include "absl/status/status.h"
#include "paramo/compression.h"
#include "paramo/group.h"
#include "worker/step/stored/residual_store.h"

namespace paramo {

// Owns the compressors of a worker's dense tensors, and saves their residuals
// for snapshots and restarts. A saved residual is cleared before the next push,
// because loading it later would apply gradients twice.
//
// Life: one membership; borrows its arguments. Threads: one.
class PushCompression {
 public:
  PushCompression(Cluster& cluster, const JobFile& file, Membership& job,
                  std::chrono::milliseconds job_lease,
                  const ResidualStore& store)
      : cluster_(cluster),
        file_(file),
        job_(job),
        job_lease_(job_lease),
        store_(store) {}

  // Loads saved residuals. From Start to Finish, snapshots wait for
  // JoinSnapshot.
  absl::Status Start(const std::vector<Tensor>& tensors);
  void Finish() { snapshots_ = nullptr; }
  bool snapshot_pending() const {
    return snapshots_ != nullptr && snapshots_->snapshot_pending();
  }

  // Returns the parts of step `clock`, with the tensors marked as compressed.
  // In a job with rounds, no push may be in flight.
  std::vector<PushPart> Compress(std::vector<PushPart> parts, uint64_t clock);

  // The following require that no push is in flight.

  // Saves the residuals and waits until the snapshot's contents are fixed.
  absl::Status JoinSnapshot();
  // Saves the residuals for the next worker with this rank.
  absl::Status SaveForSuccessor();

 private:
  absl::Status Load(const std::vector<Tensor>& tensors);
  void CopyResiduals(std::vector<float>& out) const;

  Cluster& cluster_;
  const JobFile& file_;
  Membership& job_;
  const std::chrono::milliseconds job_lease_;
  const ResidualStore& store_;

  std::vector<PushCompressor> compressors_;  // by tensor
  std::unique_ptr<Group> snapshots_;         // has only this worker as a member

  // A snapshot omits an open round, so a restored worker may repeat its last
  // push. It then needs the residuals from before that push.
  std::vector<float> before_push_;
  uint64_t clock_after_push_ = ResidualStore::kAnyStep;
};

}  // namespace paramo
