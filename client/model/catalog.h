// Finds the models among a set of tables and reads their manifests.
#pragma once

#include <map>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "client/model/manifest.h"
#include "paramo/model.h"
#include "paramo/records.h"

namespace paramo::model {

struct StoredModel {
  ModelInfo info;  // without `json`
  Manifest manifest;
  std::string owner;  // the resolved `part_of`
  // Set if the manifest cannot be parsed. It then has no entries.
  absl::Status damage;
};

// One table of a model, which need not exist.
struct ModelTable {
  enum class Role { kParameter, kSteps, kManifest };
  std::string name;
  Role role;
};

// Lists the tables that the model has under `name`, each once. The order is the
// same for every name, and the table that holds the manifest comes last.
std::vector<ModelTable> TablesUnder(const StoredModel& model,
                                    const std::string& name);

// Returns the names that have a table of the kind that holds a manifest.
std::vector<std::string> CandidateNames(const TableSpecs& tables);

// Errors: FAILED_PRECONDITION if `tables` have the mark of an unfinished write
//         to one of the model's tables
absl::Status CheckWritesFinished(const ModelInfo& model,
                                 const TableSpecs& tables);

// The tables of a cluster or of a snapshot, at one time. Threads: one.
class Catalog {
 public:
  // Lists the cluster's tables.
  static absl::StatusOr<Catalog> Fetch(Cluster& cluster);
  // The same for an operation that opens the model `name`, which it converts
  // first if that is necessary. Errors: those of ConvertOldModel
  static absl::StatusOr<Catalog> Open(Cluster& cluster,
                                      const std::string& name);
  // Reads the tables in `stand_ins` from the cluster's tables that they map to.
  Catalog(Cluster& cluster, TableSpecs tables,
          std::map<std::string, std::string> stand_ins = {});

  // Returns the model that has these records, among them "manifest".
  static StoredModel Describe(TableSpecs tables, const std::string& name,
                              const std::map<std::string, Record>& records);

  const TableSpecs& tables() const { return tables_; }
  // False also for a user's table that merely has the name of a manifest's.
  bool Has(const ModelTable& table) const;

  // Otherwise a model that is read lists only its last few runs.
  void ReadAllRuns() { reads_all_runs_ = true; }
  // Returns whatever is stored under `name`, which may be damaged or a part.
  // Errors: NOT_FOUND, which names the models that exist; those of Records
  absl::StatusOr<StoredModel> Read(const std::string& name) const;
  // Also fails if it is damaged, and returns the owner of a part.
  absl::StatusOr<StoredModel> ReadOwner(const std::string& name) const;
  // Returns all of them, sorted by name.
  absl::StatusOr<std::vector<StoredModel>> ReadAll() const;

 private:
  explicit Catalog(TableSpecs tables) : tables_(std::move(tables)) {}

  // These return NOT_FOUND without a message.
  absl::StatusOr<StoredModel> TryRead(const std::string& name) const;
  absl::StatusOr<StoredModel> ReadStore(const std::string& table) const;
  absl::StatusOr<StoredModel> ReadUnconverted(const std::string& name) const;
  // Fills in what depends on the name.
  void Locate(const std::string& name, StoredModel& model) const;
  const std::string& StandIn(const std::string& table) const;

  Cluster* cluster_ = nullptr;
  bool reads_all_runs_ = false;
  TableSpecs tables_;
  std::map<std::string, std::string> stand_ins_;
};

}  // namespace paramo::model
