// Models: named sets of tables with a manifest. See docs/train/models.md.
// Link paramo::client_model.
//
// All functions block, may be called from any thread, and can fail with:
//
//   NOT_FOUND            no such model; the message names those that exist
//   DATA_LOSS            the manifest is malformed
//   FAILED_PRECONDITION  the manifest has a newer format
//   PERMISSION_DENIED    the role or the prefix of the certificate
//   UNAVAILABLE          the cluster does not respond
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paramo/cluster.h"
#include "paramo/snapshot.h"

namespace paramo {
inline namespace sdk {

// A parameter or buffer, under its name in the program.
struct ModelEntry {
  std::string name;
  std::string kind;  // "parameter" or "buffer"
  // An extent is unknown for hashed keys. A `released` model may lack the
  // shape.
  std::optional<std::vector<std::optional<uint64_t>>> shape;
  std::string dtype;
  std::string placement;  // "table", "servers", "workers" or "stored"
  std::string table;      // its name in the cluster; empty if it has none
  std::optional<TableSpec> spec;  // absent if the table does not exist
  bool unused = false;            // kept from an earlier version of the program
};

// A training run that was started with a label.
struct ModelRun {
  std::string name;                   // the label
  uint64_t first_step = 0;            // the model's step when the run began
  std::optional<uint64_t> last_step;  // absent if it is not recorded
  bool finished = false;
};

struct ModelInfo {
  std::string name;
  std::string dense;     // "servers" or "allreduce"
  uint64_t version = 0;  // of the manifest's record; 0 before a conversion
  // Last trained by release 0.3.0 or earlier, so `entries` has no buffers.
  bool released = false;
  std::optional<uint64_t> step;
  std::string phase;  // of its run; empty if that is not recorded
  std::vector<ModelEntry> entries;
  std::vector<std::string> tables;  // all that exist, sorted
  // The other fields and the manifest's other keys, as a JSON object.
  std::string json;
  std::string error;  // ListModels only: why the manifest is unreadable
  // The label of the run that trained the present state; empty without one.
  std::string run = {};
  std::vector<ModelRun> runs = {};  // oldest first
  // The tables of entries in use that do not exist, as after a drop. Sorted.
  std::vector<std::string> missing_tables = {};
};

// Returns the models sorted by name. Cost: a read of each manifest.
Result<std::vector<ModelInfo>> ListModels(Cluster& cluster);
// `name` may also be that of one of the model's further optimizers. Like a
// copy, a rename and a publish, it converts a model of release 0.3.0 or
// earlier, which needs the role of a trainer.
Result<ModelInfo> ShowModel(Cluster& cluster, const std::string& name);

struct CopyModelOptions {
  bool moments = true;  // false gives the copy new optimizer state
  // Its phases are "queued", "cutting" and "writing".
  ProgressCallback progress = {};
};

// Makes an independent model from one consistent cut, while training continues.
// The servers copy the rows, and the target appears complete or not at all.
// Errors: INVALID_ARGUMENT     `target` is not a valid table name
//         ALREADY_EXISTS       the target or one of its tables exists
//         CANCELLED            the progress callback returned false
Status CopyModel(Cluster& cluster, const std::string& source,
                 const std::string& target,
                 const CopyModelOptions& options = {});

// Renames the tables in one step, without moving rows, and removes the job.
// Errors: INVALID_ARGUMENT, ALREADY_EXISTS  as CopyModel
//         FAILED_PRECONDITION  it has live workers, or shares a table
Status RenameModel(Cluster& cluster, const std::string& source,
                   const std::string& target);

// Removes the job and the tables, except those that another model uses. If it
// fails halfway, a second call finishes it.
// Errors: FAILED_PRECONDITION  it has live workers
Status DeleteModel(Cluster& cluster, const std::string& name);

// Returns sentences that say what DeleteModel leaves: the tables that other
// models use, the model's versions, and the snapshots of its checkpoints.
Result<std::vector<std::string>> DescribeModelRemains(Cluster& cluster,
                                                      const std::string& name);

// Maps each table of all other models to the name of one model that uses it.
// The model `name` need not exist. Cost: a read of each manifest.
Result<std::map<std::string, std::string>> FindOtherModelsTables(
    Cluster& cluster, const std::string& name);

// Returns the models' tables, for CreateSnapshotOptions::tables.
Result<std::vector<std::string>> FindModelTables(
    Cluster& cluster, const std::vector<std::string>& models);

// Adds the models' tables in a snapshot to `options.tables`, and their jobs to
// `options.only_jobs`. To read a manifest, it loads its table under a staging
// name and drops it again. Also without `models`, it makes the restore refuse
// to replace a table that a restored model shares with another model.
// Errors: those of RestoreSnapshot
Status SelectModels(Cluster& cluster, const std::string& snapshot,
                    const std::string& url,
                    const std::vector<std::string>& models,
                    RestoreOptions& options);

// Returns the names of a snapshot's models, judging by its tables alone.
std::vector<std::string> ModelsOf(const SnapshotInfo& snapshot);

}  // namespace sdk
}  // namespace paramo
