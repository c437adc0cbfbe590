// Tells the user when training has produced a useless model, or a worse one.
#pragma once

#include "absl/status/status.h"
#include "worker/job/job_file.h"
#include "worker/model/evaluation.h"

namespace paramo {

// Judges the final model. It only warns if the model loses to a constant that
// the training data could not have taught. `sync` is the policy in effect.
// Errors: OUT_OF_RANGE, with the settings that are likely at fault, if the
//         model is clearly worse than the mean label of the training data.
absl::Status CheckBetterThanConstant(const JobFile& job, const Sync& sync,
                                     const Evaluation& held_out);

// Adds the loss of the model that the run started from to the figures of the
// final model, and logs both. The message is a warning, with the settings that
// are likely at fault, if the final model is clearly worse. Does nothing if
// `start` is unknown.
void CompareWithStart(const JobFile& job, const Sync& sync,
                      const HeldOutLoss& start, Evaluation& held_out);

}  // namespace paramo
