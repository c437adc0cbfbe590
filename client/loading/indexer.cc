#include "client/loading/indexer.h"

#include <pthread.h>

#include <utility>

#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::serving {

Indexer::Indexer(MetricsRegistry& metrics)
    : pending_(metrics.AddGauge(
          "paramo_serve_indexes_pending",
          "Indexes that wait to be built; searches scan their rows.")),
      thread_([this] { Run(); }) {}

Indexer::~Indexer() {
  {
    const MutexLock lock(mu_);
    stopping_ = true;
    changed_.NotifyAll();
  }
  thread_.join();
}

void Indexer::Add(const LayeredTable& table) {
  for (const LayeredTable::Level& level : table.levels) {
    if (level.index == nullptr || level.index->lists() != nullptr) continue;
    const MutexLock lock(mu_);
    jobs_.push_back({level.index, level.layer, table.dim, table.codec,
                     table.indexed_for.value_or(Similarity::kDot)});
    pending_.Add(1);
    changed_.NotifyAll();
  }
}

void Indexer::Run() {
  pthread_setname_np(pthread_self(), "indexer");
  for (;;) {
    Job job;
    {
      const MutexLock lock(mu_);
      while (jobs_.empty() && !stopping_) changed_.Wait(mu_);
      if (stopping_) return;
      job = std::move(jobs_.front());
      jobs_.pop_front();
    }
    Build(job);
    pending_.Add(-1);
  }
}

// A layer that cannot be read is loaded again, which queues its index again.
void Indexer::Build(const Job& job) {
  LayeredTable table;
  table.dim = job.dim;
  table.codec = job.codec;
  table.levels.emplace_back().layer = job.layer.lock();
  if (const auto index = job.index.lock(); index == nullptr ||
                                           index->lists() != nullptr ||
                                           table.levels[0].layer == nullptr) {
    return;
  }
  auto lists = table.BuildIndex(/*level=*/0, job.similarity, [&] {
    const MutexLock lock(mu_);
    return stopping_ || job.index.expired() ? absl::CancelledError()
                                            : absl::OkStatus();
  });
  if (const auto index = job.index.lock(); index != nullptr && lists.ok()) {
    index->SetLists(*std::move(lists));
  } else if (!lists.ok() && !absl::IsCancelled(lists.status())) {
    LogWarning("building an index: %s", ToString(lists.status()));
  }
}

}  // namespace paramo::serving
