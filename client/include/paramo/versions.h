// Immutable, numbered versions of a model, and aliases that point to them.
// Link paramo::client_model. See docs/serve/versions.md.
//
// A `version` argument is a decimal number, an alias or "latest". All functions
// block, may be called from any thread, and can fail with the errors listed in
// paramo/snapshot.h. Those that take a Cluster can also fail as in
// paramo/model.h.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paramo/cluster.h"
#include "paramo/snapshot.h"

namespace paramo {
namespace versions {
class RegistryCache;
}

inline namespace sdk {

struct VersionInfo {
  uint64_t number = 0;  // from 1; never reused
  int64_t created_unix_ms = 0;
  std::optional<uint64_t> step;
  uint64_t rows = 0;
  uint64_t bytes = 0;      // of all files that it needs
  uint64_t new_bytes = 0;  // of the files that it added
  std::map<std::string, double> metrics;
  std::string notes;
  std::vector<std::string> aliases;  // that point to it, sorted
  // For VerifySnapshot, ExportSnapshot and CopySnapshot.
  std::string snapshot;
  std::string snapshot_url;
  std::vector<std::string> warnings;  // PublishModel only
  // The label of the run that trained it; empty without one.
  std::string run = {};
  // Of the days that jobs with `release` have trained: the last 31, oldest
  // first, and the number of all.
  std::vector<std::string> days = {};
  uint64_t day_count = 0;
};

struct AliasChange {
  std::string alias;
  std::string action;     // "promote", "rollback" or "remove"
  uint64_t previous = 0;  // 0 for a new alias
  uint64_t version = 0;   // 0 for a removed alias
  int64_t unix_ms = 0;
  std::string notes;
  // Promote and Rollback only: the parameters and buffers whose shapes differ
  // between the two versions, or why they could not be compared.
  std::vector<std::string> warnings = {};
  // Promote only: says that the gate could check nothing, or is empty.
  std::string notice = {};
};

struct AliasOptions {
  std::string alias = "production";  // [a-z][a-z0-9._-]{0,63}
  std::string notes = {};            // for the history; at most 4,096 bytes
  bool force = false;                // Promote only: skip the gate
  // Promote only: the version may lack days of the alias, or have days that
  // were rolled back. `force` does not imply that.
  bool change_days = false;
  // Rollback only: undo all promotions since that of this version.
  uint64_t to = 0;
  // Promote only: the version that the alias must have; 0 for no alias.
  std::optional<uint64_t> from = {};
};

// The versions of one model in one store. It needs no cluster, and each change
// is atomic.
// Errors: NOT_FOUND            the store has no such model, version or alias
//         FAILED_PRECONDITION  a change in a store without conditional writes
class ModelVersions {
 public:
  // `store` is a directory or s3://BUCKET/PREFIX.
  ModelVersions(std::string model, std::string store);

  const std::string& model() const { return model_; }
  const std::string& store() const { return store_; }

  // Oldest first.
  Result<std::vector<VersionInfo>> List() const;
  Result<VersionInfo> Get(const std::string& version) const;
  // All days of a version, oldest first. Cost: reads the model's records.
  Result<std::vector<std::string>> ListDays(const std::string& version) const;
  // The last 1,000 changes of all aliases, oldest first.
  Result<std::vector<AliasChange>> History() const;

  // Creates or moves an alias.
  // Errors: DATA_LOSS            a file of the version is missing or truncated
  //         FAILED_PRECONDITION  the gate refuses the version, or it changes
  //                              the alias's days (docs/serve/versions.md)
  //         ABORTED              the alias does not have the version `from`
  Result<AliasChange> Promote(const std::string& version,
                              const AliasOptions& options = {}) const;
  // Undoes the alias's last promotion that is not yet undone.
  // Errors: FAILED_PRECONDITION if it has no such earlier version
  Result<AliasChange> Rollback(const AliasOptions& options = {}) const;
  Result<AliasChange> Unalias(const AliasOptions& options) const;

  // Deletes all but the newest `keep` versions, each alias's version, and the
  // one that Rollback would return to. 0 keeps all. Returns the numbers of the
  // deleted versions. Later publishes are not affected.
  Result<std::vector<uint64_t>> Prune(uint32_t keep) const;
  // The same, and makes each later publish do so too.
  Result<std::vector<uint64_t>> Retain(uint32_t keep) const;

  // Copies a version with all its files to the store `to`, through this
  // process, and returns it as that store lists it. It keeps its number unless
  // that store has reached the number, and then gets the next one. Repeating
  // the call resumes or repairs the copy, and adds no second version.
  // Effects: the aliases, history and other versions of `to` stay as they are.
  // Errors:  DATA_LOSS if a file of the version is damaged
  // Cost:    the files that the newest version in `to` lacks.
  Result<VersionInfo> Copy(const std::string& version, const std::string& to,
                           const ProgressCallback& progress = {}) const;

 private:
  // Returns action(registry, list) if the model has versions.
  template <typename T, typename Action>
  Result<T> WithRegistry(const char* command, Action action) const;

  std::string model_;
  std::string store_;
  std::shared_ptr<versions::RegistryCache> cache_;  // shared by copies
};

// Returns the versions in the model's default store, which is that of its first
// publish, or of the last one with PublishOptions::make_default.
// Errors: FAILED_PRECONDITION if it was not published since it was created,
//         copied, renamed or restored from a snapshot
Result<ModelVersions> FindModelVersions(Cluster& cluster,
                                        const std::string& model);

struct PublishOptions {
  std::string store = {};  // empty means that of FindModelVersions
  std::map<std::string, double> metrics = {};  // finite; at most 256
  std::string notes = {};                      // at most 4,096 bytes
  std::optional<uint32_t> keep = {};           // as ModelVersions::Retain
  // As for CreateSnapshot. The contents are fixed from the phase "writing" on.
  ProgressCallback progress = {};
  // Makes `store` the model's default store, even if it has one already.
  bool make_default = false;
  // The parameters and buffers that may hold NaNs and infinities.
  std::vector<std::string> allow_non_finite = {};
  bool full = false;  // share no files with earlier versions
  // Publish despite a failed run, an unacknowledged data loss, or a model that
  // began anew although it was to resume.
  bool force = false;
  // The run is not meant to end first, so the gate does not refuse the version
  // as that of an unfinished run.
  bool continuous = false;
};

// Makes the next version from one consistent cut, while training continues.
// This process, the coordinator and the servers all access the store.
// Errors: FAILED_PRECONDITION  the workers have not saved the dense layers; a
//                              tensor holds a NaN; a parameter or a running
//                              statistic holds an infinity; the store ignores
//                              conditional writes; a table of the model is
//                              missing; a case of PublishOptions::force
// Cost:   the rows changed since the last version
Result<VersionInfo> PublishModel(Cluster& cluster, const std::string& model,
                                 const PublishOptions& options = {});

// Creates the independent model `target` from a version, with its optimizer
// state and data position. It appears complete or not at all.
// Errors: INVALID_ARGUMENT, ALREADY_EXISTS  as CopyModel
Result<VersionInfo> BranchModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const std::string& target,
                                const ProgressCallback& progress = {});

// Replaces the model in the cluster, if it is there, with one of its versions.
// In place of a table that another model uses, the model gets a table of its
// own, which the result's `warnings` name.
// Errors: FAILED_PRECONDITION  it has live workers
//         ALREADY_EXISTS       an unrelated table has a name that it needs
Result<VersionInfo> ResumeModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const ProgressCallback& progress = {});

// The same, with control over the threads and processes that load the rows.
Result<VersionInfo> BranchModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const std::string& target,
                                const ProgressCallback& progress,
                                const LoadOptions& load);
Result<VersionInfo> ResumeModel(Cluster& cluster, const ModelVersions& versions,
                                const std::string& version,
                                const ProgressCallback& progress,
                                const LoadOptions& load);

}  // namespace sdk
}  // namespace paramo
