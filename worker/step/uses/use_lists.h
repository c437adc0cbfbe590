// The table PREFIX.use_lists, through which the workers of a job with model.l2
// sum the uses of their keys (docs/formats/model.md).
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/data/uses/key_counter.h"
#include "worker/data/uses/key_uses.h"
#include "worker/job/job_file.h"
#include "worker/step/uses/tag_rule.h"

namespace paramo {

struct UsePlan {
  uint32_t shares = 1;    // of the training examples
  uint32_t parts = 1;     // of the keys
  bool has_tags = false;  // whether rows can have tags from earlier runs
  TagRule rule;
};

// Names the list of the keys of one part that one share uses.
struct ListId {
  uint32_t share = 0;
  uint32_t part = 0;
};

// The first write of a row counts, and the place of a value depends only on the
// job's data. So several workers may write one list at once, and a late worker
// changes nothing.
// Errors: those of the cluster; DATA_LOSS if a list is incomplete.
// Valid as long as the cluster. Threads: any.
class UseLists {
 public:
  // The numbers are stored.
  enum class Milestone {
    kCounted = 4,  // of a share: all of its counts are written
    kSummed = 5,   // of a part: the uses are written for all shares
    kUndone = 6    // of a part: its keys have their tags from before the job
  };

  // `salt` identifies the job, and is part of every row's key, so that the rows
  // of another job never count.
  static absl::StatusOr<UseLists> Create(Cluster& cluster, const JobFile& job,
                                         uint64_t salt);
  // Errors: also NOT_FOUND.
  static absl::StatusOr<UseLists> Open(Cluster& cluster, const JobFile& job,
                                       uint64_t salt);
  // Drops the table if it exists.
  static absl::Status Drop(Cluster& cluster, const JobFile& job);

  const Table& table() const { return table_; }

  absl::Status ProposePlan(const UsePlan& plan) const;
  // Returns the first proposal. Errors: also NOT_FOUND.
  absl::StatusOr<UsePlan> FetchPlan() const;

  // The uses by the share alone.
  absl::Status WriteCounts(ListId id, std::span<const KeyCount> counts) const;
  absl::StatusOr<std::vector<KeyCount>> ReadCounts(ListId id) const;

  // The uses by all shares and by earlier runs, in the order of the counts.
  absl::Status WriteUses(const UsePlan& plan, ListId id,
                         std::span<const KeyUses> uses) const;
  absl::StatusOr<std::vector<UsedKey>> ReadUses(const UsePlan& plan,
                                                ListId id) const;

  absl::Status Reach(Milestone milestone, uint32_t index) const;
  absl::StatusOr<bool> HasReached(Milestone milestone, uint32_t index) const;

  // The gradients that mark batches of the first epoch whose keys are tagged.
  struct BatchMarks {
    std::vector<uint64_t> keys;
    std::vector<float> gradients;
  };
  BatchMarks MarkBatches(std::span<const uint64_t> batches) const;
  // Returns the unmarked ones of the first `count` batches, ascending.
  absl::StatusOr<std::vector<uint64_t>> FindUnmarkedBatches(
      uint64_t count) const;

 private:
  UseLists(Cluster& cluster, Table table, uint64_t salt)
      : cluster_(&cluster), table_(std::move(table)), salt_(salt) {}

  // Both use consecutive rows, of which the last one may be incomplete.
  absl::Status Write(uint64_t first_key, std::vector<float> values) const;
  absl::StatusOr<std::vector<float>> Read(uint64_t first_key,
                                          size_t floats) const;
  absl::Status Damaged() const;

  Cluster* cluster_;
  Table table_;
  uint64_t salt_;
};

}  // namespace paramo
