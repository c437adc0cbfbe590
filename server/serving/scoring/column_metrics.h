// The metrics that show, for each column, how the scored requests differ from
// the training data (docs/serve/scoring.md).
#pragma once

#include <cstddef>
#include <span>
#include <string>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "common/base/mutex.h"
#include "common/metrics/metrics.h"
#include "common/scoring/value_counts.h"

namespace paramo::serving {

// The labels come from the schemas of versions, and never from requests.
// Borrows the registry. Threads: any.
class ColumnMetrics {
 public:
  // Counts the columns of all versions. Further columns share one label.
  static constexpr size_t kColumnsMax = 500;
  static constexpr size_t kLabelBytesMax = 100;

  explicit ColumnMetrics(MetricsRegistry& registry) : registry_(registry) {}

  // Shapes: names and counts [fields].
  void Record(const std::vector<std::string>& names,
              std::span<const scoring::ValueCounts> counts);

 private:
  struct Counters {
    Counter& values;
    Counter& missing;
    Counter& unseen;
    Counter& far;
  };

  Counters FindCounters(const std::string& name)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  Counters AddCounters(const std::string& label) const;

  MetricsRegistry& registry_;
  Mutex mu_;  // acquired before the registry's lock
  // By name. The empty name, which no column has, stands for further columns.
  absl::flat_hash_map<std::string, Counters> columns_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::serving
