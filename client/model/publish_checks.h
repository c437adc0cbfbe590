// The refusals of a publish that PublishOptions::force overrides.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "common/versions/registry.h"
#include "paramo/cluster.h"
#include "paramo/model.h"

namespace paramo::model {

inline constexpr char kToForcePublish[] =
    "; to publish it anyway, add --force, or force=True in Python";

// Errors: FAILED_PRECONDITION  the model's last run has failed; or the model
//                              began anew although it was to resume, was never
//                              published, and `registry` has versions
//         those of Records and Registry
absl::Status CheckLastRun(Cluster& cluster, const std::string& model,
                          const versions::Registry& registry);

// Errors: FAILED_PRECONDITION if a table of the model has a data loss that no
//         operator has acknowledged
absl::Status CheckNoDataLoss(Cluster& cluster, const ModelInfo& model);

}  // namespace paramo::model
