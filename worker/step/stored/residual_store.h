// Saves each worker's compression state in table PREFIX.residuals.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <utility>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/step/membership.h"

namespace paramo {

// Key rank << 32 is a record of the step, and the following keys hold the
// state. The record is deleted first and written last, so a partial save is
// never loaded. Threads: any.
class ResidualStore {
 public:
  // A state saved with this step is valid whenever its rank resumes.
  static constexpr uint64_t kAnyStep = 0;

  // A job that was just created discards the state of its predecessor.
  static absl::StatusOr<ResidualStore> Open(Cluster& cluster,
                                            const JobFile& file,
                                            bool job_created);

  // These write as a member, so servers refuse a worker that was replaced.
  absl::Status Save(Membership& job, uint64_t step,
                    std::span<const float> state) const;
  absl::Status Clear(Membership& job) const;

  // The step of this rank's saved state, if there is one.
  absl::StatusOr<std::optional<uint64_t>> FetchStep(
      const Membership& job) const;
  absl::Status Load(const Membership& job, std::span<float> state) const;

 private:
  explicit ResidualStore(Table table) : table_(std::move(table)) {}

  Table table_;
};

}  // namespace paramo
