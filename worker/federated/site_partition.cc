#include "worker/federated/site_partition.h"

#include <algorithm>
#include <map>
#include <random>

#include "common/base/random.h"
#include "worker/data/shares/partition.h"

namespace paramo {
namespace {

using SiteExamples = std::vector<std::vector<uint32_t>>;

void DealDirichlet(const std::vector<uint32_t>& examples, double alpha,
                   uint64_t seed, SiteExamples& sites) {
  std::mt19937_64 random(seed);
  std::gamma_distribution<double> gamma(alpha);
  std::vector<double> ends(sites.size());
  double total = 0;
  for (double& end : ends) end = total += gamma(random);
  for (size_t i = 0; i < examples.size(); ++i) {
    const double place = (i + 0.5) / examples.size() * total;
    const auto end = std::lower_bound(ends.begin(), ends.end(), place);
    sites[end - ends.begin()].push_back(examples[i]);
  }
}

}  // namespace

SiteExamples PartitionSites(const FederatedSimulation& simulation, size_t sites,
                            uint64_t seed, const std::vector<int32_t>& labels) {
  const bool iid = simulation.partition == "iid";
  std::map<int32_t, std::vector<uint32_t>> by_label;
  for (const uint32_t example : EpochOrder(seed, 0, labels.size())) {
    by_label[iid ? 0 : labels[example]].push_back(example);
  }
  const auto shards = EpochOrder(seed, 1, sites * simulation.shards);
  SiteExamples result(sites);
  size_t dealt = 0;
  for (const auto& [label, examples] : by_label) {
    if (simulation.partition == "dirichlet") {
      DealDirichlet(examples, simulation.alpha, Mix64(seed) + label, result);
      continue;
    }
    for (const uint32_t example : examples) {
      const size_t shard = dealt++ * shards.size() / labels.size();
      result[shards[shard] % sites].push_back(example);
    }
  }
  return result;
}

}  // namespace paramo
