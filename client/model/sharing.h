// Finds the tables that other models use. Every operation on a model asks here
// before it drops, replaces or alters a table.
#pragma once

#include <map>
#include <set>
#include <string>
#include <vector>

#include "client/model/catalog.h"

namespace paramo::model {

using TableUsers = std::map<std::string, std::string>;  // table -> a model

// Returns the existing tables of all models but `acting` and their parts.
TableUsers OtherUsers(const std::vector<StoredModel>& all,
                      const std::set<std::string>& acting);

// Refuses a restore of models that replaces a table of another model. A restore
// of tables alone gets a warning for each model that it changes.
// Errors: those of Catalog::ReadAll
absl::Status ReviewRestore(Cluster& cluster, RestorePlan& plan);

// Returns the manifest of `model` with a new name for each table that another
// model uses, and adds a sentence about each to `notices`. `own` has the tables
// that the result may replace.
// Errors: those of ParseManifest
absl::StatusOr<Manifest> WithOwnTables(const StoredModel& model,
                                       const Catalog& catalog,
                                       const TableUsers& shared,
                                       const TableSpecs& own,
                                       std::vector<std::string>& notices);

}  // namespace paramo::model
