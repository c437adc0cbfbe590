// Reads a version from the store. Each layer of its snapshot becomes one Layer,
// and those that another loaded version has are not read again.
#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "client/loading/indexer.h"
#include "client/loading/layer_cache.h"
#include "client/loading/layer_reader.h"
#include "client/loading/loaded_version.h"
#include "client/loading/served_erasures.h"
#include "common/versions/registry.h"

namespace paramo::serving {

struct LoaderOptions {
  std::string model;
  Sharding sharding;
  // The tables or entries that get an approximate index.
  std::map<std::string, Similarity> approximate;
  uint64_t memory_bytes_max = 0;  // of rows and indexes
  std::string data_dir;
  size_t read_threads = 1;
  bool int8_rows = false;  // of sparse tables
  // Loads LoadedVersion::model too. A version that cannot be scored then fails
  // to load, and so never replaces the current version.
  bool scores = false;
};

// It must outlive its versions. Threads: any.
class VersionLoader {
 public:
  VersionLoader(const versions::Registry& registry, LoaderOptions options,
                MetricsRegistry& metrics);

  // A failed load leaves its layers in `unfinished`, for the next one to use.
  // Errors: those of Registry, ReadChunk, the disk and `load.proceed`
  absl::StatusOr<VersionPtr> Load(uint64_t number, LoadContext load,
                                  VersionPtr& unfinished);
  // Whether loading it again would repair it, or move a part into memory.
  bool CanImprove(const LoadedVersion& version) const;

  ServedErasures& erasures() { return erasures_; }
  LayerCache& cache() { return cache_; }
  uint64_t rows_read() const { return reader_.rows_read(); }

 private:
  absl::Status LoadLayers(const v1::ManifestTable& stored, LoadContext& load,
                          LayeredTable& table);
  void AddIndexes(LoadContext& load, LoadedVersion& version);

  const versions::Registry& registry_;
  const LoaderOptions options_;
  ServedErasures erasures_{registry_.store()};
  LayerReader reader_;
  LayerCache cache_;
  std::map<std::string, SearchMeter> meters_;  // as options_.approximate
  Indexer indexer_;  // last, because its thread holds layers of cache_
};

}  // namespace paramo::serving
