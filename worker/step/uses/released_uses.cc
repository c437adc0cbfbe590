#include "worker/step/uses/released_uses.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {
namespace {

// The row of PREFIX.uses. A row without uses marks a complete part.
enum ReleasedColumn : size_t { kNow, kEarlier, kStartWeight, kReleasedColumns };
// Tells PREFIX.uses from a user's table of that name.
constexpr uint64_t kReleasedUsesSeed = 0x75736573;  // "uses"

absl::StatusOr<std::vector<float>> PullReleasedRows(
    const Table& table, std::span<const uint64_t> keys) {
  std::vector<float> rows(keys.size() * kReleasedColumns);
  PARAMO_RETURN_IF_ERROR(FromClient(table.Pull(keys, rows)));
  return rows;
}

// A new tag depends only on the key's row in `table`, so writing it twice is
// harmless. If the weight was deleted during the job, that row therefore loses
// its earlier uses first.
absl::Status CommitReleasedKeys(const Table& table, const UseTags& use_tags,
                                std::span<const uint64_t> keys) {
  PARAMO_ASSIGN_OR_RETURN(std::vector<float> tags, use_tags.PullTags(keys));
  // A peer may have done the same between the scan and the pull of the tags.
  PARAMO_ASSIGN_OR_RETURN(const auto rows, PullReleasedRows(table, keys));
  RowBatch deleted;
  for (size_t k = 0; k < tags.size(); ++k) {
    const float now = rows[k * kReleasedColumns + kNow];
    const float earlier = rows[k * kReleasedColumns + kEarlier];
    const bool was_deleted = tags[k] == 0 && earlier > 0;
    tags[k] = was_deleted ? now : now + earlier;
    if (!was_deleted) continue;
    deleted.keys.push_back(keys[k]);
    deleted.values.insert(deleted.values.end(), {now, 0, 0});
  }
  if (!deleted.keys.empty()) {
    PARAMO_RETURN_IF_ERROR(
        FromClient(table.Assign(deleted.keys, deleted.values).status()));
  }
  return use_tags.PushTags(keys, tags);
}

}  // namespace

absl::Status ReleasedUses::KeepStartWeights(std::span<UsedKey> keys) const {
  for (UsedKey& key : keys) {
    const auto found = std::ranges::lower_bound(listed_, key.key, {},
                                                &TrainingSummary::Key::key);
    if (key.uses.earlier > 0 && found != listed_.end() &&
        found->key == key.key && found->uses > 0) {
      key.uses.weight = found->weight;
    }
  }
  const absl::StatusOr<Table> table = OpenTable();
  if (absl::IsNotFound(table.status())) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(table.status());
  PARAMO_ASSIGN_OR_RETURN(const auto rows,
                          PullReleasedRows(*table, KeysOf(keys)));
  for (size_t k = 0; k < keys.size(); ++k) {
    const float* row = &rows[k * kReleasedColumns];
    if (keys[k].uses.earlier > 0 && row[kEarlier] > 0) {
      keys[k].uses.weight = row[kStartWeight];
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<bool> ReleasedUses::Commit(const UseTags& use_tags) const {
  const auto commit = [&]() -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const Table table, OpenTable());
    PhaseProgress progress("storing the keys' uses for model.l2");
    RowScanner scanner = table.Scan({.batch_rows = 1 << 16});
    RowBatch batch;
    for (uint64_t rows = 0;; rows += batch.keys.size()) {
      PARAMO_RETURN_IF_ERROR(progress.Advance(rows));
      const Result<bool> more = scanner.Next(batch);
      if (!more.ok() || !*more) return FromClient(more.status());
      PARAMO_RETURN_IF_ERROR(CommitReleasedKeys(table, use_tags, batch.keys));
    }
  };
  const absl::Status status = commit();
  if (absl::IsNotFound(status)) return false;
  PARAMO_RETURN_IF_ERROR(status);
  return true;
}

absl::Status ReleasedUses::Drop() const {
  const absl::StatusOr<Table> table = OpenTable();
  if (absl::IsNotFound(table.status())) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(table.status());
  return DropIfPresent(cluster_, table->name());
}

absl::StatusOr<Table> ReleasedUses::OpenTable() const {
  Result<Table> table = cluster_.OpenTable(job_.table_prefix + ".uses");
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  if (table->info().spec.seed == kReleasedUsesSeed) return *std::move(table);
  return absl::NotFoundError(table->name() + " is not a table of uses");
}

}  // namespace paramo
