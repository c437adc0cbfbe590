// The weighted mean of FedAvg (McMahan et al. 2017).
#include <numeric>

#include "common/base/status.h"
#include "server/federated/reducers/reducer.h"

namespace paramo::federated {

Reduced WeightedSum(const Updates& updates, std::span<const double> factors) {
  std::vector<double> sum(updates.size);
  PARAMO_RETURN_IF_ERROR(updates.scan([&](const Slab& slab) {
    for (size_t u = 0; u < updates.count; ++u) {
      const double factor = factors[u];
      double* out = &sum[slab.offset];
      for (const float value : slab.update(u)) *out++ += factor * value;
    }
  }));
  return sum;
}

Reduced Mean(const Updates& updates, std::vector<double> weights) {
  const double total = std::accumulate(weights.begin(), weights.end(), 0.0);
  for (double& weight : weights) weight /= total;
  return WeightedSum(updates, weights);
}

}  // namespace paramo::federated
