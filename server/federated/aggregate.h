// Computes the result of a closed round. Every function is deterministic, so a
// coordinator that takes over gets the same result.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "common/federated/model_parts.h"
#include "server/federated/reducers/reducer.h"

namespace paramo::v1 {
class RoundSummary;
}

namespace paramo::federated {

class Round;

// `updates` are those of round.Survivors(PHASE_UPDATE), and `state` is as for
// ServerStep. The result has parts.size values.
// Errors: ABORTED  a site returned a wrong share; those of updates.scan
Reduced Aggregate(const Round& round, const ModelParts& parts,
                  const Updates& updates, std::span<const float> state);

// The sum of a secure round's integers, modulo 2^30. Errors: as above.
absl::StatusOr<std::vector<uint32_t>> UnmaskedSum(const Round& round,
                                                  const Updates& updates);

// Returns false if the sites have more than kMetricsMax names between them.
bool SummarizeMetrics(const Round& round, v1::RoundSummary& summary);

}  // namespace paramo::federated
