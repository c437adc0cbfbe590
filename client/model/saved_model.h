// Reads a model's description and records from a snapshot, without a cluster.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "client/model/catalog.h"
#include "common/snapshot/manifest.h"
#include "common/versions/registry.h"
#include "paramo/records.h"

namespace paramo::model {

struct SavedModel {
  StoredModel model;  // with `info.json`, as ShowModel returns it
  TableSpecs tables;  // all of the snapshot
  std::map<std::string, Record> records;  // of the table NAME.model
};

// Errors: NOT_FOUND  the snapshot has no such model
//         DATA_LOSS  its records or its manifest are damaged
//         those of ReadChunk
// Cost:   reads the table NAME.model into memory.
absl::StatusOr<SavedModel> ReadSavedModel(BlobStore& store,
                                          const v1::Manifest& snapshot,
                                          const std::string& name);

// The same for a version. Errors: also those of Registry::LoadManifest
absl::StatusOr<SavedModel> ReadSavedVersion(const versions::Registry& registry,
                                            const versions::Version& version,
                                            const std::string& name);

// The same for a snapshot that `cluster` has just written, at a cost that does
// not depend on the model's age. The result lacks the training state and all
// but the last runs.
absl::StatusOr<SavedModel> ReadModelToPublish(BlobStore& store,
                                              const v1::Manifest& snapshot,
                                              const std::string& name,
                                              Cluster& cluster);

// Returns the step at which training would resume from the snapshot. With dense
// layers on the servers, it can be later than that of the last save.
// Errors: those of ReadChunk
absl::StatusOr<std::optional<uint64_t>> ReadSavedStep(
    BlobStore& store, const v1::Manifest& snapshot, const SavedModel& saved);

// Returns by how many rounds the model's job is ahead of its last save.
uint64_t RoundsSinceSave(const v1::Manifest& snapshot, const SavedModel& saved);

}  // namespace paramo::model
