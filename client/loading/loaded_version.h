// A published version, ready to be read.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>

#include "absl/time/time.h"
#include "client/loading/layered_table.h"
#include "client/loading/model_records.h"

namespace paramo::scoring {
class PublishedModel;
}

namespace paramo::serving {

// Threads: any, once it is filled in.
struct LoadedVersion {
  // `name` is that of a table, or else of an entry of the manifest.
  // Errors: NOT_FOUND
  absl::StatusOr<const LayeredTable*> FindTable(const std::string& name) const;
  bool HasDamagedLayer() const;

  uint64_t number = 0;
  uint64_t snapshot_id = 0;
  absl::Time created_at;
  ModelRecords records;
  std::map<std::string, LayeredTable> tables;
  // Set with LoaderOptions::scores. A shared_ptr needs no complete type.
  std::shared_ptr<const scoring::PublishedModel> model;
  // The size of its smallest layer or index that did not fit in memory.
  uint64_t refused_bytes = kUnlimited;
  absl::Status warning;  // why it lacks an index that was asked for
};

// The pool and the requests in progress share a version.
using VersionPtr = std::shared_ptr<const LoadedVersion>;

}  // namespace paramo::serving
