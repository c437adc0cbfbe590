// Fills the staging tables of one restore. The caller publishes them.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/snapshot/erased_rows.h"
#include "common/blob/blob_store.h"
#include "paramo/snapshot.h"

namespace paramo {
namespace v1 {
class LoadPlan;
class Manifest;
}  // namespace v1

namespace client {

class Stage;
class StagingTables;

// Errors: INVALID_ARGUMENT for `load` and `publish`.
absl::Status CheckLoadOptions(const RestoreOptions& options);

// The destructor drops the staging tables, unless they belong to a named stage
// or Keep was called.
//
// Errors: those of Stage and ParallelLoader. Threads: one.
class StagedLoad {
 public:
  // The arguments outlive this object. `now` is the cluster's date.
  StagedLoad(Cluster& cluster, BlobStore& store, const RestoreOptions& options,
             ErasedRows& erased, absl::Time now);
  ~StagedLoad();
  StagedLoad(const StagedLoad&) = delete;
  StagedLoad& operator=(const StagedLoad&) = delete;

  // Must precede the other calls.
  absl::Status Start();

  struct Renamed {
    std::vector<uint32_t> ids;  // of the manifest's tables
    bool all = false;           // all have their names in the manifest
  };
  // Returns the stage's tables if an earlier process began to publish them.
  absl::StatusOr<std::optional<Renamed>> FindRenamed(
      const v1::Manifest& manifest);

  // Part 0. Returns the ids of the staging tables, in the manifest's order.
  absl::StatusOr<std::vector<uint32_t>> Load(const v1::Manifest& manifest);
  // The other parts. Reduces `manifest` to the tables that part 0 has chosen.
  absl::Status Assist(v1::Manifest& manifest);

  // Deletes the erased rows that the staging tables may have all the same:
  // those that were erased during the load, or that other processes have
  // loaded.
  absl::Status DeleteErased(const v1::Manifest& manifest,
                            const std::vector<uint32_t>& ids);

  // A mistyped name makes a second stage, which would otherwise go unnoticed.
  std::vector<std::string> WarnOfOtherStages() const;

  void Keep() { may_drop_ = false; }
  // Removes what remains of the stage after the tables are published.
  absl::Status Finish();

 private:
  absl::Status LoadRounds(const v1::Manifest& manifest,
                          const v1::LoadPlan& plan);

  Cluster& cluster_;
  BlobStore& store_;
  const RestoreOptions& options_;
  ErasedRows& erased_;
  const absl::Time now_;
  std::string prefix_;  // of the client's certificate
  std::unique_ptr<StagingTables> tables_;
  std::unique_ptr<Stage> stage_;  // null unless it is named
  bool may_drop_ = false;
};

}  // namespace client
}  // namespace paramo
