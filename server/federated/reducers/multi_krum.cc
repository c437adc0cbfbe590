// Multi-Krum (Blanchard et al. 2017): the mean of the updates with the least
// sum of squared distances to their n - f - 2 nearest others.
// Cost: n^2 / 2 operations per parameter, and 8 n^2 bytes.
#include <algorithm>
#include <numeric>
#include <utility>

#include "common/base/status.h"
#include "server/federated/reducers/reducer.h"

namespace paramo::federated {

Reduced MultiKrum(const Updates& updates, const ReducerSettings& settings) {
  const size_t n = updates.count;
  std::vector<std::vector<double>> distances(n, std::vector<double>(n));
  PARAMO_RETURN_IF_ERROR(updates.scan([&](const Slab& slab) {
    for (size_t a = 0; a < n; ++a) {
      for (size_t b = 0; b < a; ++b) {
        distances[a][b] += SquaredDistance(slab.update(a), slab.update(b));
        distances[b][a] = distances[a][b];
      }
    }
  }));
  std::vector<std::pair<double, size_t>> scores(n);
  for (size_t u = 0; u < n; ++u) {
    std::vector<double>& row = distances[u];
    std::sort(row.begin(), row.end());  // the first is its own, 0
    const auto end = row.end() - settings.byzantine - 1;
    scores[u] = {std::accumulate(row.begin(), end, 0.0), u};
  }
  std::sort(scores.begin(), scores.end());
  scores.resize(settings.select != 0 ? settings.select
                                     : n - settings.byzantine);
  std::vector<double> weights(n);
  for (const auto& [score, update] : scores) weights[update] = 1;
  return Mean(updates, std::move(weights));
}

}  // namespace paramo::federated
