// The record in which a model remembers the store of its versions. Copies and
// snapshots carry the record along, so it also says which table it is for.
#pragma once

#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"

namespace paramo::model {

inline constexpr char kVersionsRecord[] = "versions";

// `table` is the model's record store.
// Errors: FAILED_PRECONDITION  the record is absent, or is that of another
// model
//         those of Records
absl::StatusOr<std::string> ReadVersionStore(Cluster& cluster,
                                             const std::string& model,
                                             const TableInfo& table);

// Returns the model's store afterwards. Unless `replaces`, a model that has a
// store keeps it. `table` may still have a staging name.
// Errors: those of Records
absl::StatusOr<std::string> WriteVersionStore(Cluster& cluster,
                                              const std::string& model,
                                              const TableInfo& table,
                                              const std::string& url,
                                              bool replaces);

}  // namespace paramo::model
