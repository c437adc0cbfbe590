// The durable state of a federation: a checkpoint in its state table, and a
// record in the coordinator's store (docs/internals/federated.md).
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "paramo/v1/federated.pb.h"
#include "server/federated/blob_table.h"
#include "server/federated/host.h"
#include "server/federated/privacy.h"

namespace paramo::federated {

// Invariants:
// 1. The table always has a complete checkpoint, so every snapshot has one.
// 2. Rows are deleted only after a commit that followed their listing. A
//    deposed coordinator cannot commit, so it never deletes newer rows.
// 3. Both places hold the spent privacy budget, and Load takes the greater.
//
// After any error, the object must be discarded. Threads: one.
class DurableState {
 public:
  DurableState(Host& host, int64_t term, std::string name, BlobTable table)
      : host_(host),
        term_(term),
        name_(std::move(name)),
        table_(std::move(table)) {}

  // Reduces the record of a deleted federation to its spent budget.
  static absl::Status Retire(Host& host, const std::string& name);

  // Errors: DATA_LOSS            the committed checkpoint is missing
  //         FAILED_PRECONDITION  the table was restored under another name
  absl::Status Load();
  // Fails once the term has ended, or the table was dropped or restored.
  absl::Status CheckCurrent() const;

  // Stores `record`.
  absl::Status Commit();
  // Stores `checkpoint` and `values` under a new version, then `record`.
  absl::Status Checkpoint();

  // Makes the next checkpoint spare the current one's model of `size` values,
  // and the newest earlier ones up to `count` in all.
  void KeepModel(size_t size, size_t count);
  // Reads `count` values. `offset` is a multiple of kRowValues.
  absl::StatusOr<std::vector<float>> ReadKept(
      const v1::FederationCheckpoint::KeptModel& kept, size_t offset,
      size_t count) const {
    return table_.Read(kept.version() + offset / BlobTable::kRowValues, count);
  }

  const std::string& name() const { return name_; }
  bool exists() const { return !values.empty(); }
  uint64_t version() const { return record.checkpoint(); }
  PrivacyLoss spent() const {
    return {record.spent().begin(), record.spent().end()};
  }
  void set_spent(const PrivacyLoss& loss) {
    *record.mutable_spent() = {loss.begin(), loss.end()};
  }

  v1::StoredFederation record;
  v1::FederationCheckpoint checkpoint;
  std::vector<float> values;  // as for ServerStep

 private:
  absl::Status FindNewestCheckpoint();
  bool IsKept(uint64_t key) const;

  Host& host_;
  const int64_t term_;
  const std::string name_;
  const BlobTable table_;
  int64_t revision_ = 0;
  std::vector<uint64_t> keys_;  // obsolete after a checkpoint, unless kept
};

inline std::string StateTableName(const std::string& federation) {
  return "federated." + federation + ".state";
}

}  // namespace paramo::federated
