// One site of strategy federated, from joining to the final model.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "paramo/federated.h"
#include "worker/federated/learner.h"

namespace paramo {

struct SiteData {
  std::string name;
  std::vector<uint32_t> train;  // example indices
  std::vector<uint32_t> test;
  uint64_t seed = 0;       // of simulated dropouts
  float update_scale = 1;  // differs for a simulated attacker
};

// One site with all of the workload's data.
SiteData WholeSite(const Workload& work, const std::string& name);

// The sites that --site selects: a name, or in a simulation N or FIRST-LAST.
// Errors: INVALID_ARGUMENT
absl::StatusOr<std::vector<SiteData>> SelectSites(const Workload& work,
                                                  const std::string& flag);

// Returns the site's final, personalised model.
// Errors: those of Site and Learner
absl::StatusOr<std::vector<float>> RunSite(const FederationOptions& federation,
                                           const SiteData& data,
                                           Learner& learner);

}  // namespace paramo
