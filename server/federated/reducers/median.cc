// The coordinate-wise median (Yin et al. 2018).
#include "server/federated/reducers/reducer.h"

namespace paramo::federated {

// Trimming leaves the middle value, or the middle two of an even number.
Reduced Median(const Updates& updates) {
  return TrimmedMean(updates, (updates.count - 1) / 2);
}

}  // namespace paramo::federated
