// The JSON documents of a model (docs/formats/model_manifest.md). These
// functions are pure, and accept any bytes.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/versions/gate_facts.h"
#include "paramo/model.h"

namespace paramo::model {

using TableSpecs = std::map<std::string, TableInfo>;  // by name

inline constexpr uint64_t kManifestFormat = 1;

struct Manifest {
  std::string text;
  std::string origin;
  std::string part_of;  // if set, it has no entries
  std::string dense;
  std::string worker_job;  // set if paramo-worker trains the model `origin`
  bool released = false;   // see ModelInfo::released
  std::vector<ModelEntry> entries;  // with table names as of `origin`
};

// Errors: DATA_LOSS; FAILED_PRECONDITION for a newer format.
absl::StatusOr<Manifest> ParseManifest(std::string text);

// Sets the step, the phase and the label from the record "run", as far as it
// has them.
void ParseRun(const std::string& text, ModelInfo& info);

// What the record "run" says of the run that trained the model last. An absent
// key gives 0 or "".
struct RunRecord {
  std::string phase;
  std::string label;
  uint64_t id = 0;
  uint64_t day = 0;   // as in versions::Version
  std::string error;  // why it has failed
  // The model's name, if the model began anew in a run that was to resume it.
  std::string anew;
  // The model was loaded from a version of a job that had not finished.
  bool is_partial = false;
  std::optional<versions::TrainingLoss> loss;  // of a PyTorch run
};
RunRecord ParseRunRecord(const std::string& text);
// Returns the record "run" of a run that has failed with `error`.
std::string WithRunError(const std::string& run, const std::string& error);

// Returns the names of the records that hold the runs before those in "runs".
std::vector<std::string> EarlierRunRecords();

// Returns the well-formed entries of the record "runs", after those of the
// records `earlier`.
std::vector<ModelRun> ParseRuns(const std::string& text,
                                const std::vector<std::string>& earlier = {});
// Returns the record "run", which may be empty, with "moments": false.
std::string WithoutMoments(const std::string& run);
// Returns it as new workers need it to continue at `step`, in a new job.
std::string ContinuedRun(const std::string& run, const ModelInfo& model,
                         std::optional<uint64_t> step);
// Returns the clock of the job NAME-job at the save that wrote `run`.
std::optional<uint64_t> ParseSaveClock(const std::string& run,
                                       const ModelInfo& model);

// Returns the manifest's text with other tables in its entries.
std::string WithRenamedTables(const Manifest& manifest,
                              const std::map<std::string, std::string>& names);

inline constexpr char kCheckpointsRecord[] = "checkpoints";

// Where the checkpoints of a model have their snapshots.
struct CheckpointStores {
  std::string prefix;  // of the snapshots' names
  std::vector<std::string> urls;
};
// Returns none if a model of another name wrote the record "checkpoints".
CheckpointStores ParseCheckpointStores(const std::string& text,
                                       const std::string& model);
// Returns the record "checkpoints" of a model that goes back from `present` to
// a version. It marks the checkpoints since that version as undone.
std::string WithUndoneCheckpoints(const std::string& present,
                                  const std::string& version, uint64_t step);
// Whether the record "run" says that rows were loaded after the last save.
bool HasUnsavedLoad(const std::string& run);

// Whether the record "run" shows that a hybrid's dense layers may be older than
// its tables. If the job exists, the caller must also check RoundsSinceSave.
bool MayLackSteps(const std::string& run, bool has_job);

// Returns the held-out figures in the record "run", if the run has finished.
std::map<std::string, double> ParseRunMetrics(const std::string& run);

// Returns ModelInfo::json.
std::string DescribeAsJson(const Manifest& manifest, const ModelInfo& info);

}  // namespace paramo::model
