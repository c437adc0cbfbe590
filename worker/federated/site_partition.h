// Splits one data set into simulated sites.
// Sources: McMahan et al. 2017 (label shards); Hsu et al. 2019 (Dirichlet).
#pragma once

#include <cstdint>
#include <vector>

#include "worker/job/job_federated.h"

namespace paramo {

// Returns each site's example indices. With the same seed, a site gets the same
// mix of labels from the training and the test set.
std::vector<std::vector<uint32_t>> PartitionSites(
    const FederatedSimulation& simulation, size_t sites, uint64_t seed,
    const std::vector<int32_t>& labels);

}  // namespace paramo
