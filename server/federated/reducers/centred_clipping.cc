// Centred clipping (Karimireddy, He and Jaggi 2021). From the previous round's
// result v, it repeats v += mean(clip(update - v, radius)).
#include <algorithm>
#include <cmath>
#include <numeric>

#include "common/base/status.h"
#include "server/federated/reducers/reducer.h"

namespace paramo::federated {

Reduced ClippedSum(const Updates& updates, std::span<const double> centre,
                   double radius) {
  std::vector<double> squares(updates.count);
  PARAMO_RETURN_IF_ERROR(updates.scan([&](const Slab& slab) {
    for (size_t u = 0; u < updates.count; ++u) {
      squares[u] +=
          SquaredDistance(slab.update(u), centre.subspan(slab.offset));
    }
  }));
  std::vector<double> factors(updates.count);
  for (size_t u = 0; u < updates.count; ++u) {
    factors[u] = radius / std::max(radius, std::sqrt(squares[u]));
  }
  PARAMO_ASSIGN_OR_RETURN(auto sum, WeightedSum(updates, factors));
  const double total = std::accumulate(factors.begin(), factors.end(), 0.0);
  for (size_t i = 0; i < sum.size(); ++i) sum[i] -= total * centre[i];
  return sum;
}

Reduced CentredClipping(const Updates& updates, const ReducerSettings& settings,
                        std::span<const float> previous) {
  std::vector<double> centre(previous.begin(), previous.end());
  for (size_t step = 0; step < settings.iterations; ++step) {
    PARAMO_ASSIGN_OR_RETURN(const auto sum,
                            ClippedSum(updates, centre, settings.radius));
    for (size_t i = 0; i < sum.size(); ++i) centre[i] += sum[i] / updates.count;
  }
  return centre;
}

}  // namespace paramo::federated
