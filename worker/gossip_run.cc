#include "worker/worker.h"

namespace paramo {

absl::Status RunGossip(const WorkerOptions&, const std::atomic<bool>&) {
  return absl::UnimplementedError("this strategy is not implemented");
}

}  // namespace paramo
