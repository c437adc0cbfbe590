// Finds the tables, the keys and the logs of an erasure.
#pragma once

#include <cstdint>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/model.h"

namespace paramo::model {

struct ErasureRequest {
  std::string table;  // with `column`, also the name of a built-in model
  std::span<const uint64_t> keys = {};
  std::string column = {};  // if not empty, `values` take the place of `keys`
  std::span<const std::string> values = {};
  bool dropped = false;
};

struct ErasureScope {
  std::vector<Table> tables;         // empty only for a dropped table
  std::vector<uint64_t> keys;        // ascending and distinct
  std::vector<uint64_t> value_keys;  // of the request's values, in their order
  // One for each name that the table or the built-in model has had.
  std::set<std::string> logs;
  std::set<std::string> former_tables;  // their names before a model's rename
  std::set<std::string> owners;         // the models that have the tables
  // The model's keys are hashes, but the request gave them as numbers.
  bool may_be_raw_ids = false;
  std::vector<uint64_t> rounded_keys;  // of values that may have lost digits
};

// The keys of a built-in model are erased from all its tables.
// Errors: those of EraseKeys in paramo/erasure.h
absl::StatusOr<ErasureScope> FindErasureScope(Cluster& cluster,
                                              const ErasureRequest& request);

// Names one of the scope's keys as the request did.
std::string DescribeErasedKey(const ErasureRequest& request,
                              const ErasureScope& scope, uint64_t key);

// Returns the tables in which an unfinished job of paramo-worker keeps values
// of the scope's rows (docs/formats/model.md).
std::vector<std::string> FindWorkerJobTables(Cluster& cluster,
                                             const ErasureScope& scope);

// Returns the tables that hold a parameter of the same name in other models, as
// those of copies and branches do. The cluster does not record their descent.
std::set<std::string> FindRelatedTables(const std::vector<ModelInfo>& models,
                                        const ErasureScope& scope);

}  // namespace paramo::model
