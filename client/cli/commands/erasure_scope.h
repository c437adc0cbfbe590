// Turns the arguments of `paramo table erase` into tables and keys.
#pragma once

#include <cstdint>
#include <set>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/model.h"

namespace paramo::cli {

struct ErasureArguments {
  std::string table;   // with `column`, also the name of a built-in model
  std::string column;  // if not empty, `keys` are values of this column
  std::vector<std::string> keys;
};

struct ErasureScope {
  std::vector<Table> tables;  // at least one
  // The names under which a snapshot may have those rows, in one group for each
  // name that the model has had. The first group includes the tables' names.
  std::vector<std::vector<std::string>> names;
  std::set<std::string> former_tables;  // their names before a model's rename
  std::vector<ModelInfo> models;        // all that the cluster has
  std::vector<uint64_t> keys;
  // The model's keys are hashes, but the arguments gave them as numbers.
  bool may_be_raw_ids = false;
};

// A negative number is the key with the same 64 bits, as in an int64 tensor.
// Errors: INVALID_ARGUMENT
absl::StatusOr<std::vector<uint64_t>> ParseErasedKeys(
    const std::vector<std::string>& texts);

// The keys of a built-in model are erased from all its tables.
// Errors: NOT_FOUND         no such table
//         INVALID_ARGUMENT  a dense tensor; a column that has no keys; the name
//                           of a model, without a column
//         those of the cluster
absl::StatusOr<ErasureScope> FindErasureScope(
    Cluster& cluster, const ErasureArguments& arguments);

// Returns the tables in which an unfinished job of paramo-worker keeps values
// of the scope's rows (docs/formats/model.md).
std::vector<std::string> FindWorkerJobTables(Cluster& cluster,
                                             const ErasureScope& scope);

// Returns the tables that hold a parameter of the same name in other models, as
// those of copies and branches do. The cluster does not record their descent.
std::set<std::string> FindRelatedTables(const ErasureScope& scope);

}  // namespace paramo::cli
