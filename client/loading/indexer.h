// Builds search indexes in the background, so that no load, switch or lookup
// waits for one.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <thread>

#include "client/loading/layered_table.h"
#include "common/base/mutex.h"
#include "common/metrics/metrics.h"

namespace paramo::serving {

// Owns a thread that builds one index at a time. It abandons an index that no
// version uses any more. Threads: any.
class Indexer {
 public:
  explicit Indexer(MetricsRegistry& metrics);
  ~Indexer();

  // Queues the indexes of `table` that have not been built.
  void Add(const LayeredTable& table);

 private:
  struct Job {
    std::weak_ptr<LevelIndex> index;
    std::weak_ptr<const Layer> layer;
    uint32_t dim = 0;
    const Codec* codec = nullptr;
    Similarity similarity = Similarity::kDot;
  };

  void Run();
  void Build(const Job& job);

  Gauge& pending_;

  Mutex mu_;
  CondVar changed_;
  std::deque<Job> jobs_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::thread thread_;
};

}  // namespace paramo::serving
