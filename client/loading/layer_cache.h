// Places layers and their search indexes within the memory limit, and lets
// versions share them. Each lives as long as a version uses it.
#pragma once

#include <atomic>
#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>

#include "client/loading/layer.h"
#include "client/loading/level_index.h"
#include "client/loading/scratch_store.h"
#include "common/base/mutex.h"
#include "common/base/resources.h"
#include "common/metrics/metrics.h"

namespace paramo::serving {

struct LayerSource {
  std::string id;  // equal ids have equal contents
  LayerSize size;
  bool is_first = false;  // most lookups that reach it find their key
};

// The state of one load of a version, which spans its layers.
struct LoadContext {
  Continue proceed;  // several threads may call it at once
  // Whether to read a layer again that is on disk and now fits in memory.
  bool moves_to_memory = false;
  // The size of the smallest layer or index that has not fit in memory.
  uint64_t refused_bytes = kUnlimited;
};

// It must outlive what it returns. Threads: any.
class LayerCache {
 public:
  using Fill = absl::FunctionRef<absl::Status(LayerBuilder&)>;

  LayerCache(uint64_t memory_bytes_max, const std::string& data_dir,
             MetricsRegistry& metrics);

  // Calls `fill` if the layer is absent, damaged, or moves into memory. If
  // another thread is building the layer, it waits for that one instead.
  // Errors: those of `fill`, `load.proceed` and the disk
  absl::StatusOr<std::shared_ptr<const Layer>> GetLayer(
      const LayerSource& source, LoadContext& load, Fill fill);
  // Returns null if the index does not fit. A new index is empty, and holds
  // `bytes` of the memory limit from now on.
  std::shared_ptr<LevelIndex> GetIndex(const std::string& id, uint64_t bytes,
                                       LoadContext& load);

  bool HasRoomFor(uint64_t bytes) const;
  // Returns the space of dropped layers to the system.
  void Sweep();

  uint64_t memory_bytes() const { return memory_.Value(); }
  uint64_t disk_bytes() const { return disk_.Value(); }

 private:
  // Builds the layer whose id the caller has added to building_.
  absl::StatusOr<std::shared_ptr<const Layer>> BuildAndAdd(
      const LayerSource& source, uint64_t reserved_bytes,
      const Continue& proceed, Fill fill);
  // Holds memory during a build, until the caller subtracts it from reserved_.
  bool TryReserve(uint64_t bytes) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::StatusOr<PageStore*> OpenScratch();
  absl::StatusOr<std::unique_ptr<Layer>> Build(const LayerSource& source,
                                               bool fits,
                                               const Continue& proceed,
                                               Fill fill);
  template <typename T>
  std::shared_ptr<T> Track(std::unique_ptr<T> object, int64_t memory,
                           int64_t disk);

  const uint64_t memory_bytes_max_;
  Gauge& memory_;
  Gauge& disk_;
  std::atomic<uint64_t> reserved_ = 0;  // grows only under mu_

  Mutex mu_;
  CondVar built_;
  ScratchStore scratch_ ABSL_GUARDED_BY(mu_);
  std::set<std::string> building_ ABSL_GUARDED_BY(mu_);
  std::map<std::string, std::weak_ptr<const Layer>> layers_
      ABSL_GUARDED_BY(mu_);
  std::map<std::string, std::weak_ptr<LevelIndex>> indexes_
      ABSL_GUARDED_BY(mu_);
  // In memory and on disk at the last sweep.
  uint64_t swept_bytes_ ABSL_GUARDED_BY(mu_) = 0;
};

}  // namespace paramo::serving
