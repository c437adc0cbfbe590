// Places layers and their search indexes within the memory limit, and lets
// versions share them. Each lives as long as a version uses it.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>

#include "common/base/resources.h"
#include "common/metrics/metrics.h"
#include "common/ranking/graph_index.h"
#include "server/serving/layer.h"
#include "server/serving/scratch_store.h"

namespace paramo::serving {

struct LayerSource {
  std::string id;  // equal ids have equal contents
  LayerSize size;
  bool is_first = false;  // most lookups that reach it find their key
};

// It must outlive what it returns. Threads: one, except for the byte counts.
class LayerCache {
 public:
  using Fill = absl::FunctionRef<absl::Status(LayerBuilder&)>;
  using BuildIndex =
      absl::FunctionRef<absl::StatusOr<std::unique_ptr<GraphIndex>>()>;

  LayerCache(uint64_t memory_bytes_max, const std::string& data_dir,
             MetricsRegistry& metrics);

  // Calls `fill` if the layer is absent, damaged, or on disk although it now
  // fits in memory. Errors: those of `fill` and of the disk.
  absl::StatusOr<std::shared_ptr<const Layer>> GetLayer(
      const LayerSource& source, Fill fill);
  // Returns null if the index does not fit. Errors: those of `build`.
  absl::StatusOr<std::shared_ptr<const GraphIndex>> GetIndex(
      const std::string& id, uint64_t bytes, BuildIndex build);

  // Returns the smallest size that has not fit since the last call, or
  // kUnlimited.
  uint64_t TakeSmallestRefusal();
  bool HasRoomFor(uint64_t bytes) const;
  // Returns the space of dropped layers to the system.
  void Sweep();

  uint64_t memory_bytes() const { return memory_.Value(); }
  uint64_t disk_bytes() const { return disk_.Value(); }

 private:
  bool Admit(uint64_t bytes);
  absl::StatusOr<std::unique_ptr<Layer>> Build(const LayerSource& source,
                                               bool fits, Fill fill);
  template <typename T>
  std::shared_ptr<const T> Track(std::unique_ptr<T> object, int64_t memory,
                                 int64_t disk);

  const uint64_t memory_bytes_max_;
  Gauge& memory_;
  Gauge& disk_;
  ScratchStore scratch_;
  std::map<std::string, std::weak_ptr<const Layer>> layers_;
  std::map<std::string, std::weak_ptr<const GraphIndex>> indexes_;
  uint64_t smallest_refusal_ = kUnlimited;
  uint64_t swept_bytes_ = 0;  // in memory and on disk at the last sweep
};

}  // namespace paramo::serving
