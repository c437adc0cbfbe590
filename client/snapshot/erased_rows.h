// Keeps the rows of erased keys out of whatever a client loads, copies or
// exports.
// See docs/internals/erasure.md.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "client/snapshot/cluster_runs.h"
#include "common/snapshot/erasures/collector.h"
#include "paramo/cluster.h"

namespace paramo {
namespace v1 {
class ListErasedKeysReply;
class Manifest;
class PublishRestoreRequest;
}  // namespace v1

namespace client {

using erasure::ErasedKeySet;

// By a table's name in the snapshot, the name under which it will be used.
using FinalNames = std::map<std::string, std::string>;
// The names whose erasures apply to one table, beginning with that of its
// source. Empty for a table without keys.
using TableAliases = std::vector<std::string>;

// The erasures that one load or copy must repeat. The cluster and the store
// outlive this object. Errors: also those of the cluster and the store.
// Threads: one.
class ErasedRows {
 public:
  // Covers the erasures since the cut of `stored`, which is the manifest as the
  // store has it. `accepts_gaps` is LoadOptions::allow_erased_keys.
  ErasedRows(Cluster& cluster, BlobStore& store, const v1::Manifest& stored,
             FinalNames final_names, bool accepts_gaps);
  // Covers what a new cluster would read. It cannot sweep.
  ErasedRows(BlobStore& store, const v1::Manifest& stored);
  // Covers the cluster's erasures since the first Fetch.
  explicit ErasedRows(Cluster& cluster);
  ~ErasedRows();

  // Makes it a gap that a copied snapshot's origin cannot be read, even if the
  // copy shows no sign of an erasure.
  void RequireOrigin();

  // `loaded` is a part of the stored manifest, possibly with other names.
  std::vector<TableAliases> ListAliases(const v1::Manifest& loaded) const;

  // Returns the keys of each table. A repeated call reads only what is new.
  // Errors: FAILED_PRECONDITION  keys may be missing, and nobody has accepted
  // it
  absl::StatusOr<std::vector<ErasedKeySet>> Fetch(
      const std::vector<TableAliases>& tables);

  // Tells Sweep that the tables have no rows for these results of Fetch.
  void NoteLeftOut(std::vector<ErasedKeySet> keys) {
    absent_ = std::move(keys);
  }

  // Deletes the rows of all other erased keys. `open` returns the table of an
  // index, or nothing for one that is in use and may have new rows.
  // Cost: lists all keys of each table that has such keys.
  using OpenTable =
      absl::FunctionRef<absl::StatusOr<std::optional<Table>>(size_t)>;
  absl::Status Sweep(const std::vector<TableAliases>& tables, OpenTable open);

  // Asks the coordinator to give the store the later erasures of those `tables`
  // that keep their names.
  void NameSource(const std::vector<TableAliases>& tables,
                  v1::PublishRestoreRequest& request) const;

  // For PublishRestoreRequest, as of the last Fetch or Sweep.
  uint64_t erasure_count() const { return erasure_count_; }
  // Calls `attempt`, which sweeps and publishes, again whenever an erasure has
  // come between those two steps.
  absl::Status RepeatAfterErasures(absl::FunctionRef<absl::Status()> attempt);

  // What the last Fetch knows about keys that may be missing.
  const std::vector<std::string>& warnings() const { return warnings_; }

 private:
  struct Snapshot;

  absl::StatusOr<std::unique_ptr<v1::ListErasedKeysReply>> AskCoordinator(
      const std::vector<TableAliases>& tables);
  absl::StatusOr<const erasure::Collector*> Collect(const std::string& log,
                                                    uint64_t newest);
  // Returns why a table's keys may be incomplete, or "".
  std::string FindGap(const erasure::Collector& collector,
                      const std::string& source) const;
  absl::Status JudgeGap(const std::string& table, const std::string& gap);

  Cluster* const cluster_ = nullptr;  // null for an export
  std::optional<ClusterRuns> cluster_runs_;
  const std::unique_ptr<Snapshot> snapshot_;              // null for a copy
  std::map<std::string, erasure::Collector> collectors_;  // by log
  std::vector<ErasedKeySet> absent_;
  uint64_t erasure_count_ = 0;
  std::vector<std::string> warnings_;
};

}  // namespace client
}  // namespace paramo
