// A member's side of the rendezvous protocol (rendezvous.proto).
#pragma once

#include <cstdint>
#include <string>
#include <thread>
#include <vector>

#include "absl/status/statusor.h"
#include "client/collective/mesh.h"
#include "client/core/control/control.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "paramo/group.h"
#include "paramo/v1/rendezvous.pb.h"

namespace paramo::collective {

struct Assignment {
  Topology topology;
  uint64_t generation = 0;
  uint64_t step = 0;
  uint32_t source = 0;
  uint64_t incarnation = 0;
};

// Owns the thread that polls the coordinator. The destructor leaves the group.
// Threads: one for the Await methods, any for the others.
class Rendezvous {
 public:
  // Starts to join. Borrows `options` and `clock`; peers will connect to
  // `address`.
  Rendezvous(const client::Control& cluster, const GroupOptions& options,
             const std::string& address, const Clock& clock);
  ~Rendezvous();

  // Waits for the generation after the one that it returned last.
  // Errors: DEADLINE_EXCEEDED; CANCELLED; those of PollGroup
  absl::StatusOr<Assignment> AwaitGeneration(uint64_t step);

  // ABORTED once that generation has ended, with the first cause.
  absl::Status status() const;
  void End(const std::string& cause);

  // As in Group.
  bool snapshot_pending() const;
  void AwaitSnapshot(uint64_t step);

 private:
  void Run();
  void Apply(const v1::PollGroupRequest& sent,
             const v1::PollGroupReply& response)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::StatusOr<Assignment> TakeAssignment()
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const GroupOptions& options_;
  const Clock& clock_;
  client::Control control_;

  mutable Mutex mu_;
  CondVar changed_;
  v1::PollGroupRequest request_ ABSL_GUARDED_BY(mu_);  // the next one
  uint64_t taken_token_ ABSL_GUARDED_BY(mu_) = 0;      // by AwaitGeneration
  std::string ended_ ABSL_GUARDED_BY(mu_);
  std::string obstacle_ ABSL_GUARDED_BY(mu_) =
      "the coordinator has not responded";
  absl::Status refusal_ ABSL_GUARDED_BY(mu_);  // permanent
  uint64_t snapshot_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t awaited_snapshot_ ABSL_GUARDED_BY(mu_) = 0;

  std::thread thread_;
};

}  // namespace paramo::collective
