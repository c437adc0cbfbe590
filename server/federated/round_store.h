// Keeps the contributions to the open round in the federation's updates table.
#pragma once

#include <functional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "server/federated/blob_table.h"
#include "server/federated/reducers/reducer.h"

namespace paramo::v1 {
class SiteContribution;
}

namespace paramo::federated {

class Round;

// Errors: as BlobTable. Threads: one.
class RoundStore {
 public:
  explicit RoundStore(BlobTable table) : table_(std::move(table)) {}

  // Finds the rows that earlier coordinators wrote, so that Clear deletes them.
  absl::Status Load();
  // Records the stored contributions in `round`. Call it right after Load.
  absl::Status Replay(Round& round) const;

  // `offset` is a multiple of BlobTable::kRowValues.
  absl::Status WriteChunk(const Round& round, size_t member, size_t offset,
                          std::span<const float> values);
  // Completes the member's current phase. An update's chunks come first.
  absl::Status WriteContribution(const Round& round, size_t member,
                                 const v1::SiteContribution& contribution);

  // The accepted updates. A scan calls `check` before each slab and stops at
  // its error. The result borrows this object and `round`.
  Updates Read(const Round& round, size_t parameters,
               std::function<absl::Status()> check) const;

  // Deletes all rows. Call it only after committing a state without a round.
  absl::Status Clear() { return table_.Delete(std::exchange(keys_, {})); }

 private:
  absl::Status Write(uint64_t first, std::span<const float> values);

  BlobTable table_;
  std::vector<uint64_t> keys_;
};

inline std::string UpdatesTableName(const std::string& federation) {
  return "federated." + federation + ".updates";
}

}  // namespace paramo::federated
