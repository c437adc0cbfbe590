// The mean of each coordinate without its f smallest and f largest values
// (Yin et al. 2018).
#include <algorithm>
#include <numeric>

#include "common/base/status.h"
#include "server/federated/reducers/reducer.h"

namespace paramo::federated {

Reduced TrimmedMean(const Updates& updates, size_t byzantine) {
  std::vector<double> mean(updates.size);
  std::vector<float> column(updates.count);
  const auto first = column.begin() + byzantine;
  const auto last = column.end() - byzantine;
  PARAMO_RETURN_IF_ERROR(updates.scan([&](const Slab& slab) {
    for (size_t i = 0; i < slab.width; ++i) {
      for (size_t u = 0; u < column.size(); ++u) column[u] = slab.update(u)[i];
      std::nth_element(column.begin(), first, column.end());
      std::nth_element(first, last, column.end());
      mean[slab.offset + i] =
          std::accumulate(first, last, 0.0) / (last - first);
    }
  }));
  return mean;
}

}  // namespace paramo::federated
