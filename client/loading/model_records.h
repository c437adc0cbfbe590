// The manifest and the records of one version, without its training state. The
// records are kept in a layer, so that the memory limit covers them too.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>

#include "client/loading/layer_cache.h"
#include "common/snapshot/manifest.h"

namespace paramo::serving {

// Threads: any.
struct ModelRecords {
  struct Entry {
    Key first_block = 0;
    uint64_t size = 0;  // bytes
    uint64_t version = 0;
  };

  // Errors: those of model::ReadSavedModel and LayerCache::GetLayer
  static absl::StatusOr<ModelRecords> Load(BlobStore& store,
                                           const v1::Manifest& snapshot,
                                           const std::string& name,
                                           LayerCache& cache,
                                           LoadContext& load);

  // Returns up to kRecordPageBytes. `offset` is at most the record's size.
  absl::StatusOr<std::string> ReadPage(const Entry& entry,
                                       uint64_t offset) const;

  std::string json;  // as `paramo model show` prints it
  std::map<std::string, std::string> tables;  // by the name of their entry
  std::map<std::string, Entry> entries;
  std::shared_ptr<const Layer> blocks;  // shared with a reloaded version
};

}  // namespace paramo::serving
