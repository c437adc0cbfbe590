// Which layers each pipeline stage holds, and the order in which it works.
//
//   GPipe  stage 0  F0 F1 F2 .. .. B0 B1 B2    Huang et al. 2019
//          stage 1  .. F0 F1 F2 B0 B1 B2 ..
//   1F1B   stage 0  F0 F1 .. B0 F2 B1 .. B2    Narayanan et al. 2021
//          stage 1  .. F0 B0 F1 B1 F2 B2 ..
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

// The forward or backward pass of one micro-batch through one stage.
struct MicroPass {
  bool backward = false;
  size_t micro_batch = 0;

  std::string ToString() const;  // "F0", "B3"
  bool operator==(const MicroPass&) const = default;
};
using StageSchedule = std::vector<MicroPass>;
using PipelineSchedule = std::vector<StageSchedule>;  // by stage

enum class PipelineOrder { kGpipe, kOneForwardOneBackward };

PipelineSchedule MakePipelineSchedule(PipelineOrder order, size_t stages,
                                      size_t micro_batches);

// Reads text such as "F0 F1 B0 B1". Errors: INVALID_ARGUMENT
absl::StatusOr<StageSchedule> ParseStageSchedule(absl::string_view text);

// Runs the schedule with passes that take one tick and sends that do not block.
// Returns the ticks of a step.
// Errors: INVALID_ARGUMENT  a stage does not run each pass exactly once, or the
//                           stages deadlock; the message says where
absl::StatusOr<size_t> SimulatePipeline(const PipelineSchedule& schedule,
                                        size_t micro_batches);

// Returns the number of layers in each stage that minimises the arithmetic of
// the busiest stage. Requires 1 <= stages < widths.size().
std::vector<size_t> SplitByCost(const std::vector<size_t>& widths,
                                size_t stages);

}  // namespace paramo
