// The metrics of the approximate searches of one table.
#pragma once

#include <string>

#include "common/base/mutex.h"
#include "common/metrics/metrics.h"
#include "common/ranking/retrieval.h"

namespace paramo::serving {

// Threads: any.
class SearchMeter {
 public:
  SearchMeter(const std::string& table, MetricsRegistry& metrics);

  void Record(const Retrieved& result);

 private:
  Counter& indexed_;
  Counter& exact_;

  Mutex mu_;
  RecallAverage recall_ ABSL_GUARDED_BY(mu_);

  // Last, because they read the members above.
  const MetricsRegistry::Token recall_gauge_;
  const MetricsRegistry::Token target_gauge_;
};

}  // namespace paramo::serving
