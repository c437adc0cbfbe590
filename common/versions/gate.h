// Decides whether a version may replace an alias's version. The workers, the
// CLI and the SDKs all promote through it. See docs/serve/versions.md#the-gate.
#pragma once

#include <string>

#include "common/versions/version_list.h"

namespace paramo::versions {

// The metrics that paramo-worker stores for the gate. The first three describe
// the run's training rows, and only a regression has the deviation.
inline constexpr char kTrainExamples[] = "train_examples";
inline constexpr char kTrainMeanLabel[] = "train_mean_label";
inline constexpr char kTrainLabelDeviation[] = "train_label_deviation";
// The standard error of the final held-out loss minus the starting one.
inline constexpr char kLossChangeError[] = "loss_change_error";
// The version's loss on the reference rows, that of the alias's version, and
// the standard error of their difference. A regression's loss is its RMSE.
inline constexpr char kReferenceLoss[] = "reference_loss";
inline constexpr char kReferenceAliasLoss[] = "reference_alias_loss";
inline constexpr char kReferenceChangeError[] = "reference_change_error";
inline constexpr char kReferenceAuc[] = "reference_auc";
inline constexpr char kReferenceExamples[] = "reference_examples";
inline constexpr char kReferenceMeanScore[] = "reference_mean_score";
inline constexpr char kReferenceMeanLabel[] = "reference_mean_label";

struct GateVerdict {
  // "version 3 is not promoted to production, because ...", or empty.
  std::string refusal = {};
  // Says that no check applied, or is empty.
  std::string notice = {};
};

// Judges `version` by its figures, and by those of the versions that `alias`
// has had. A version to which the alias could roll back always passes. `list`
// may be the recent list.
GateVerdict JudgeVersion(const VersionList& list, const std::string& alias,
                         const Version& version);

}  // namespace paramo::versions
