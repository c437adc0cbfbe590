// What a rank holds during one generation of the job's group.
#pragma once

#include <memory>
#include <optional>
#include <vector>

#include "absl/status/status.h"
#include "paramo/group.h"
#include "worker/parallel/layout.h"
#include "worker/parallel/part_state.h"
#include "worker/parallel/stage_channel.h"

namespace paramo {

// Life: destroy it before the group re-forms. After an error, abort the group
// first, because the channels wait for their transfers.
struct ModelPart {
  struct Neighbour {
    std::optional<StageChannel> activations;
    std::optional<StageChannel> gradients;
  };

  ModelPart(const JobFile& job, const std::vector<Table>& tables, Group& group)
      : world(group), layout(job, group.rank()), state(layout, tables) {}

  // Makes the subgroups and channels. All ranks call this.
  absl::Status Connect(const JobFile& job);

  Group& world;
  const PartLayout layout;
  PartState state;

  std::unique_ptr<Collective> layer_peers;  // hold the rest of these layers
  std::unique_ptr<Collective> replicas;     // hold this part in other copies
  Neighbour previous;                       // empty in the first stage
  Neighbour next;                           // empty in the last stage
};

}  // namespace paramo
