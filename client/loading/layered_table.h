// One table of one version, as far as this replica holds it.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "client/loading/layer.h"
#include "client/loading/level_index.h"
#include "client/loading/search_meter.h"
#include "client/loading/sharding.h"
#include "common/codec/codec.h"
#include "common/ranking/retrieval.h"
#include "common/update/initializer.h"

namespace paramo::serving {

class HiddenKeys;

// Errors: those of Layer. Threads: any, once it is filled in.
struct LayeredTable {
  // Versions share the layer and the index.
  struct Level {
    std::string id;  // in the LayerCache
    std::shared_ptr<const Layer> layer;
    std::shared_ptr<LevelIndex> index;  // may be null
  };

  // Writes the rows of `keys` at `indexes`, and leaves the others unchanged.
  // Shapes: keys [n]; values [n, dim] f32 at any alignment; found [n].
  absl::Status Lookup(std::span<const Key> keys, std::vector<uint32_t> indexes,
                      char* values, char* found) const;

  // Returns the best rows of each query, as FindBest does. An `approximate`
  // search needs `indexed_for`, and scans the levels whose index is not ready.
  absl::StatusOr<std::vector<BestRows>> Retrieve(const Retrieval& retrieval,
                                                 bool approximate,
                                                 const Continue& proceed) const;

  absl::StatusOr<std::unique_ptr<ListIndex>> BuildIndex(
      size_t level, Similarity similarity, const Continue& proceed) const;

  // Visits the rows of one of its layers as f32.
  absl::Status ScanLayer(
      const Layer& layer,
      absl::FunctionRef<absl::Status(std::span<const Key> keys,
                                     std::span<const float> values)>
          visit) const;

  std::string name;
  uint32_t dim = 0;
  uint64_t rows = 0;            // of all shards
  std::vector<uint64_t> shape;  // of a dense tensor
  uint64_t seed = 0;
  Initializer initializer;
  const Codec* codec = nullptr;  // of the values in the layers
  Sharding sharding;             // every replica has all of a dense tensor
  std::optional<Similarity> indexed_for;
  SearchMeter* meter = nullptr;  // set together with indexed_for
  std::vector<Level> levels;     // oldest first; later ones override
  // Lookups and searches treat these keys as absent. May be null.
  std::shared_ptr<const HiddenKeys> hidden;
};

}  // namespace paramo::serving
