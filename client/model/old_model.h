// Converts the PyTorch models of releases 0.2.0 and 0.3.0, which have up to
// three tables in place of a record store (docs/formats/model_manifest.md).
#pragma once

#include <map>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "client/model/manifest.h"
#include "paramo/records.h"

namespace paramo::model {

// Returns those of NAME.layout, NAME.run and NAME.replica that exist.
std::vector<std::string> FindOldTables(const TableSpecs& tables,
                                       const std::string& name);
// Returns the names for which FindOldTables finds a table, with repetitions.
std::vector<std::string> FindOldModels(const TableSpecs& tables);

// Moves the contents of the old tables into the store NAME.model, and drops the
// tables. It does nothing for any other model. The old tables replace the state
// in an existing store, because only a restore brings them back.
//
// Effects: one commit, and then one drop. A call after a kill finishes the
//          work, and any number of processes may call it at once.
// Errors:  PERMISSION_DENIED  the caller may not write; it names the remedy
//          DATA_LOSS          an old table is damaged; nothing has changed
//          those of Records::Commit
// Cost:    holds the last save of the dense layers in memory.
absl::Status ConvertOldModel(Cluster& cluster, const std::string& name);

// Returns the records "manifest" and "run" as the conversion derives them, but
// without the save's clock. Listing a model or selecting its tables in a
// snapshot must not write. It reads each key of `stand_ins` from the cluster's
// table that the key maps to.
// Errors: NOT_FOUND  `name` is not such a model
//         DATA_LOSS  an old table is damaged
absl::StatusOr<std::map<std::string, Record>> PreviewOldModel(
    Cluster& cluster, const std::string& name, const TableSpecs& tables,
    const std::map<std::string, std::string>& stand_ins = {});

// Converts the text of NAME.layout, which may be any bytes. An empty `text`
// stands for a run of `replicate`, which has no layout.
// Errors: DATA_LOSS
absl::StatusOr<Manifest> ParseLayout(const std::string& text,
                                     const std::string& name,
                                     const TableSpecs& tables);

}  // namespace paramo::model
