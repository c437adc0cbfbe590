// The search index of one layer, which the Indexer fills in later.
#pragma once

#include <memory>
#include <utility>

#include "common/base/mutex.h"
#include "common/ranking/list_index.h"
#include "common/ranking/recall_tuner.h"

namespace paramo::serving {

// Threads: any.
class LevelIndex {
 public:
  // Null until it has been built. It then lives as long as this object.
  const ListIndex* lists() const {
    const MutexLock lock(mu_);
    return lists_.get();
  }

  // At most once.
  void SetLists(std::unique_ptr<ListIndex> lists) {
    const MutexLock lock(mu_);
    lists_ = std::move(lists);
  }

  RecallTuner& tuner() { return tuner_; }

 private:
  RecallTuner tuner_;
  mutable Mutex mu_;
  std::unique_ptr<ListIndex> lists_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::serving
