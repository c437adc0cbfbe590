// Reads a version from the store. Each layer of its snapshot becomes one Layer,
// and those that another loaded version has are not read again.
#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "common/versions/registry.h"
#include "server/serving/layer_cache.h"
#include "server/serving/loaded_version.h"

namespace paramo::serving {

struct LoaderOptions {
  std::string model;
  Sharding sharding;
  // The tables or entries that get an approximate index.
  std::map<std::string, Similarity> approximate;
  uint64_t memory_bytes_max = 0;  // of rows and indexes
  std::string data_dir;
};

// It must outlive its versions. Threads: one, except for the counts.
class VersionLoader {
 public:
  VersionLoader(const versions::Registry& registry, LoaderOptions options,
                MetricsRegistry& metrics);

  // Errors: those of Registry, ReadChunk, the disk and `proceed`
  absl::StatusOr<VersionPtr> Load(uint64_t number, const Continue& proceed);
  // A failed load keeps its layers for the next one, until this call.
  void DropUnfinished() { unfinished_.reset(); }
  // Whether loading it again would repair it, or move a part into memory.
  bool CanImprove(const LoadedVersion& version) const;

  LayerCache& cache() { return cache_; }
  uint64_t rows_read() const { return rows_read_.Value(); }

 private:
  absl::Status LoadLayers(const v1::ManifestTable& stored,
                          const Continue& proceed, LayeredTable& table);
  absl::Status ReadLayer(const v1::ManifestTable& stored, int position,
                         const LayeredTable& table, const Continue& proceed,
                         LayerBuilder& builder);
  absl::Status AddIndexes(const Continue& proceed, LoadedVersion& version);

  const versions::Registry& registry_;
  const LoaderOptions options_;
  Counter& rows_read_;
  LayerCache cache_;
  VersionPtr unfinished_;
};

}  // namespace paramo::serving
