// Gives the tables of a model their names in one cluster state, as a restore
// does. A copy publishes staging tables, and a rename the model's own.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "client/model/catalog.h"

namespace paramo::model {

// An existing table of a model, and its name in the new model.
struct TableMove {
  TableInfo source;
  std::string target;
  ModelTable::Role role;
};

// Errors: INVALID_ARGUMENT     `target` is not a valid name
//         ALREADY_EXISTS       a name that the new model would use is taken
//         FAILED_PRECONDITION  the model is a part
//         the model's damage
absl::StatusOr<std::vector<TableMove>> PlanMoves(const Catalog& catalog,
                                                 const StoredModel& model,
                                                 const std::string& target);

// Errors: INVALID_ARGUMENT for the name; ALREADY_EXISTS if a model has it.
absl::Status CheckTarget(const Catalog& catalog, const std::string& target);

// Errors: FAILED_PRECONDITION, which names the owner, if `model` is a part.
absl::Status CheckNotPart(const StoredModel& model);

struct Publication {
  std::map<std::string, uint32_t> tables;  // new name -> table id
  std::vector<std::string> jobs;           // to remove
  bool overwrite = false;  // drop the tables that have the new names
  std::optional<uint64_t> erasure_count = {};  // as in PublishRestoreRequest
};

struct PublicationTerms {
  std::string staging_prefix;  // that the caller's tables need
};

// Changes nothing, and ignores the table ids.
// Errors: FAILED_PRECONDITION  a job, or its group, has live workers
//         those of Snapshots.PublishRestore
absl::StatusOr<PublicationTerms> CheckPublication(
    Cluster& cluster, const Publication& publication);

// Returns once this client knows the new names.
// Errors: those of Snapshots.PublishRestore
absl::Status Publish(Cluster& cluster, const Publication& publication);

// Returns an id for staging tables from which IsStagingFor recognizes them.
uint64_t MakeStagingId(const std::string& model);
bool IsStagingFor(const std::string& table, const std::string& model);

}  // namespace paramo::model
