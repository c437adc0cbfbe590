#include "worker/parallel/part.h"

#include <utility>

#include "common/base/status.h"
#include "worker/step/client_status.h"

namespace paramo {

absl::Status ModelPart::Connect(const JobFile& job) {
  const auto split =
      [this](size_t color) -> absl::StatusOr<std::unique_ptr<Collective>> {
    auto subgroup = world.Split(static_cast<int32_t>(color));
    PARAMO_RETURN_IF_ERROR(FromClient(subgroup.status()));
    return *std::move(subgroup);
  };
  const size_t first_color = layout.replica * job.parallel.parts;
  PARAMO_ASSIGN_OR_RETURN(replicas, split(layout.part));
  PARAMO_ASSIGN_OR_RETURN(layer_peers, split(first_color + layout.stage));
  if (job.strategy != Strategy::kPipeline) return absl::OkStatus();
  // Shift 0 pairs stages (0, 1), (2, 3), ...; shift 1 pairs (1, 2), (3, 4), ...
  for (const size_t shift : {0, 1}) {
    for (auto channel : {&Neighbour::activations, &Neighbour::gradients}) {
      PARAMO_ASSIGN_OR_RETURN(auto pair,
                              split(first_color + (layout.stage + shift) / 2));
      if (pair->size() == 1) continue;
      Neighbour& neighbour = pair->rank() == 0 ? next : previous;
      (neighbour.*channel).emplace(std::move(pair));
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo
