// The requests by which the recovery commands compare and promote copies.
#pragma once

#include <cstdint>
#include <map>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/cli/commands/recovery_plan.h"
#include "client/core/control/control.h"

namespace paramo::cli {

// Returns all replicas of each server that is up and responds.
std::map<uint32_t, v1::StatsReply> FetchStats(const v1::ClusterState& state,
                                              absl::Duration timeout,
                                              const tls::CredentialsPtr& tls);

// Succeeds once the shard is neither offline nor in conflict.
absl::Status Promote(client::Control& control,
                     const RecoveryPlan::Promotion& promotion,
                     absl::Duration timeout);

}  // namespace paramo::cli
