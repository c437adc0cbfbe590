// Decides whether a version may replace an alias's version. The workers, the
// CLI and the SDKs all promote through it. See docs/serve/versions.md#the-gate.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "common/versions/version_list.h"

namespace paramo::versions {

// The metrics that paramo-worker stores for the gate. The first three describe
// the run's training rows, and only a regression has the deviation.
inline constexpr char kTrainExamples[] = "train_examples";
inline constexpr char kTrainMeanLabel[] = "train_mean_label";
inline constexpr char kTrainLabelDeviation[] = "train_label_deviation";
// The standard error of the final held-out loss minus the starting one.
inline constexpr char kLossChangeError[] = "loss_change_error";

// Judges `version` by its metrics, and by those of the versions that `alias`
// has had. A version to which the alias could roll back always passes, and so
// does one without these metrics. `list` may be the recent list.
// Errors: FAILED_PRECONDITION, with the figures and the way to force it
absl::Status CheckGate(const VersionList& list, const std::string& alias,
                       const Version& version);

}  // namespace paramo::versions
