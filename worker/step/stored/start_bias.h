// A new classifier starts as the best constant: its bias is the log odds of the
// training labels. From a bias of 0, rare clicks take hundreds of steps to get
// there, and the weights of the frequent keys make up for it meanwhile.
//
// A regression needs nothing, because it learns the standardized label.
#pragma once

#include <optional>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "worker/step/stored/model_state.h"
#include "worker/step/workload.h"

namespace paramo {

// Returns the bias table, with its optimizer state, if the job starts a new
// classifier.
std::optional<TableState> MakeStartBias(const Workload& work);

// Writes that table unless the model has trained. Call it as a member of the
// job, before its first barrier. Errors: those of the cluster.
absl::Status StoreStartBias(Cluster& cluster, const Workload& work);

}  // namespace paramo
