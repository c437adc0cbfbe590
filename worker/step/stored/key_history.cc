#include "worker/step/stored/key_history.h"

#include <algorithm>

#include "common/base/fault_point.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/row_layout.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {
namespace {

constexpr size_t kHistoryBatchKeys = size_t{1} << 16;
constexpr size_t kProbedKeys = 4096;  // the first batch usually decides
// Tells PREFIX.uses from a user's table of that name.
constexpr uint64_t kUsesTableSeed = 0x75736573;  // "uses"

// The keys are divided into one part per worker. The row kPartMarks + p says
// that part p is complete; it has no uses, and a weight of 1.
constexpr uint64_t kPartMarks = 0xff'7061727473'0000;  // "parts"

absl::StatusOr<bool> IsPartFrozen(const Table& uses, size_t part) {
  const uint64_t key[] = {kPartMarks + part};
  float row[kUsesColumns] = {};
  PARAMO_RETURN_IF_ERROR(FromClient(uses.Pull(key, row)));
  return row[kStartWeight] != 0;
}

// Both lists are ascending, and so is the result.
std::vector<KeyCount> SumCounts(const std::vector<KeyCount>& a,
                                const std::vector<KeyCount>& b) {
  std::vector<KeyCount> sum(a.size() + b.size());
  std::ranges::merge(a, b, sum.begin(), {}, &KeyCount::key, &KeyCount::key);
  size_t size = 0;
  for (const KeyCount count : sum) {
    if (size > 0 && sum[size - 1].key == count.key) {
      sum[size - 1].uses += count.uses;
    } else {
      sum[size++] = count;
    }
  }
  sum.resize(size);
  return sum;
}

// Returns the uses of the keys of `part` in all of the job's data.
absl::StatusOr<std::vector<KeyCount>> CountPart(const KeyHistory::Start& start,
                                                size_t part) {
  const Workload& work = start.work;
  const auto is_elsewhere = [&](const KeyCount& count) {
    return Mix64(count.key) % work.job.workers != part;
  };
  std::vector<KeyCount> sum = work.scaler->ListUses();
  std::erase_if(sum, is_elsewhere);
  if (!work.divides_uses()) return sum;
  for (size_t share = 0; share < work.job.workers; ++share) {
    PARAMO_RETURN_IF_ERROR(start.check());
    PARAMO_ASSIGN_OR_RETURN(auto counts, work.shares->FetchUses(share));
    std::erase_if(counts, is_elsewhere);
    sum = SumCounts(sum, counts);
  }
  return sum;
}

std::string UsesTableName(const JobFile& job) {
  return job.table_prefix + ".uses";
}

}  // namespace

absl::Status DropUsesTable(Cluster& cluster, const JobFile& job) {
  const Result<Table> table = cluster.OpenTable(UsesTableName(job));
  if (table.status().code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  if (table->info().spec.seed != kUsesTableSeed) return absl::OkStatus();
  return DropIfPresent(cluster, table->name());
}

absl::StatusOr<KeyHistory> KeyHistory::Open(Cluster& cluster,
                                            const JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(Table weights,
                          OpenWeightTable(cluster, job.table_prefix));
  return KeyHistory(cluster, std::move(weights), UsesTableName(job));
}

absl::Status KeyHistory::Store(
    std::span<const TrainingHistory::Key> keys) const {
  while (!keys.empty()) {
    std::vector<uint64_t> batch;
    std::vector<float> tags;
    for (const auto& key :
         keys.first(std::min(keys.size(), kHistoryBatchKeys))) {
      batch.push_back(key.key);
      tags.push_back(key.uses);
    }
    PARAMO_RETURN_IF_ERROR(
        FromClient(Push(PushPart(weights_, batch, tags).AsTags())));
    FaultPoint("worker.history.stored");
    keys = keys.subspan(batch.size());
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<TrainingHistory::Key>> KeyHistory::Fetch(
    const TableState& weights) const {
  const std::span<const uint64_t> keys = weights.keys;
  std::vector<TrainingHistory::Key> found;
  std::vector<float> tags;
  for (size_t at = 0; at < keys.size(); at += tags.size()) {
    tags.resize(std::min(keys.size() - at, kHistoryBatchKeys));
    PARAMO_RETURN_IF_ERROR(
        FromClient(PullTags(keys.subspan(at, tags.size()), tags)));
    for (size_t i = 0; i < tags.size(); ++i) {
      if (tags[i] == 0) continue;
      found.push_back({keys[at + i], tags[i], weights.values[at + i]});
    }
  }
  return found;
}

absl::StatusOr<bool> KeyHistory::IsEmpty() const {
  RowScanner scanner = weights_.Scan({.batch_rows = kProbedKeys});
  for (RowBatch batch;;) {
    const Result<bool> more = scanner.Next(batch);
    PARAMO_RETURN_IF_ERROR(FromClient(more.status()));
    if (!*more) return true;
    std::vector<float> tags(batch.keys.size());
    PARAMO_RETURN_IF_ERROR(FromClient(PullTags(batch.keys, tags)));
    if (std::ranges::max(tags) > 0) return false;
  }
}

absl::Status KeyHistory::Clear() const {
  return ScanRows(weights_, {}, [&](RowBatch& batch) {
    const std::vector<float> zeros(batch.keys.size());
    return Push(PushPart(weights_, batch.keys, zeros).AsTags());
  });
}

absl::StatusOr<Table> KeyHistory::Freeze(const Start& start) const {
  TableSpec spec;
  spec.name = uses_name_;
  spec.dim = kUsesColumns;
  spec.seed = kUsesTableSeed;
  Result<Table> uses = CreateMetadataTable(*cluster_, start.work.job, spec);
  PARAMO_RETURN_IF_ERROR(FromClient(uses.status()));
  // An old server must fail the job now, and not after its training.
  const std::vector<uint64_t> probes = uses->KeyPerShard();
  const std::vector<float> zeros(probes.size());
  PARAMO_RETURN_IF_ERROR(
      FromClient(Push(PushPart(*uses, probes, zeros).AsTags())));

  const size_t parts = start.work.job.workers;
  for (size_t turn = 0; turn < parts; ++turn) {
    PARAMO_RETURN_IF_ERROR(
        FreezePart(start, *uses, (start.rank + turn) % parts));
  }
  return *std::move(uses);
}

// A worker does not wait for the owner of a part, who may have died. It writes
// the part too, until one of them is done.
absl::Status KeyHistory::FreezePart(const Start& start, const Table& uses,
                                    size_t part) const {
  PARAMO_ASSIGN_OR_RETURN(bool is_frozen, IsPartFrozen(uses, part));
  if (is_frozen) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto counts, CountPart(start, part));
  PhaseProgress progress("reading the history for model.l2");
  for (std::span<const KeyCount> rest = counts; !rest.empty();) {
    const size_t done = counts.size() - rest.size();
    PARAMO_RETURN_IF_ERROR(progress.Advance(done, 1.0 * done / counts.size()));
    PARAMO_RETURN_IF_ERROR(start.check());
    PARAMO_ASSIGN_OR_RETURN(is_frozen, IsPartFrozen(uses, part));
    if (is_frozen) return absl::OkStatus();
    const auto batch = rest.first(std::min(rest.size(), kHistoryBatchKeys));
    PARAMO_RETURN_IF_ERROR(FreezeKeys(start, uses, batch));
    FaultPoint("worker.history.frozen");
    rest = rest.subspan(batch.size());
  }
  const uint64_t key[] = {kPartMarks + part};
  constexpr float kMark[kUsesColumns] = {0, 0, 1};
  return FromClient(uses.Assign(key, kMark).status());
}

// The first write of a row counts, so a worker that reads weights after the
// others have begun to train changes nothing.
absl::Status KeyHistory::FreezeKeys(const Start& start, const Table& uses,
                                    std::span<const KeyCount> counts) const {
  std::vector<uint64_t> keys(counts.size());
  std::ranges::transform(counts, keys.begin(), &KeyCount::key);
  std::vector<float> earlier(keys.size());
  std::vector<float> weights(keys.size());
  if (start.work.files.mode == RunFiles::Mode::kIncrement) {
    PARAMO_RETURN_IF_ERROR(FromClient(PullTags(keys, earlier)));
    PARAMO_RETURN_IF_ERROR(FromClient(PullWeights(keys, weights)));
  }
  std::vector<float> rows;
  for (size_t k = 0; k < keys.size(); ++k) {
    // The earlier release may have trained a part of this job.
    const TrainingHistory::Key released = start.released.Find(keys[k]);
    if (earlier[k] > 0 && released.uses > 0) weights[k] = released.weight;
    rows.insert(rows.end(),
                {static_cast<float>(counts[k].uses), earlier[k], weights[k]});
  }
  return FromClient(Push(PushPart(uses, keys, rows).AsInitial()));
}

absl::StatusOr<bool> KeyHistory::Commit() const {
  const Result<Table> uses = cluster_->OpenTable(uses_name_);
  absl::Status status = FromClient(uses.status());
  if (status.ok()) {
    PhaseProgress progress("storing the history for model.l2");
    const auto commit = [&](RowBatch& batch) {
      return CommitKeys(*uses, batch);
    };
    status =
        ScanRows(*uses, {.batch_rows = kHistoryBatchKeys}, progress, commit);
  }
  if (absl::IsNotFound(status)) return false;
  PARAMO_RETURN_IF_ERROR(status);
  return true;
}

// A new tag depends only on the key's row in `uses`, so writing it twice is
// harmless. If the weight was deleted during the job, that row therefore loses
// its earlier uses first.
Status KeyHistory::CommitKeys(const Table& uses, const RowBatch& batch) const {
  std::vector<float> tags(batch.keys.size());
  if (Status pulled = PullTags(batch.keys, tags); !pulled.ok()) return pulled;
  // A peer may have done the same between the scan and the pull of the tags.
  std::vector<float> rows(batch.values.size());
  if (Status pulled = uses.Pull(batch.keys, rows); !pulled.ok()) return pulled;
  RowBatch deleted;
  for (size_t k = 0; k < tags.size(); ++k) {
    const float now = rows[k * kUsesColumns + kUsesNow];
    const float earlier = rows[k * kUsesColumns + kUsesEarlier];
    const bool was_deleted = tags[k] == 0 && earlier > 0;
    tags[k] = was_deleted ? now : now + earlier;
    if (!was_deleted) continue;
    deleted.keys.push_back(batch.keys[k]);
    deleted.values.insert(deleted.values.end(), {now, 0, 0});
  }
  Status status;
  if (!deleted.keys.empty()) {
    status = uses.Assign(deleted.keys, deleted.values).status();
  }
  if (status.ok()) status = Push(PushPart(weights_, batch.keys, tags).AsTags());
  FaultPoint("worker.history.committed");
  return status;
}

Status KeyHistory::PullWeights(std::span<const uint64_t> keys,
                               std::span<float> weights) const {
  constexpr size_t kCallFloats = size_t{1} << 20;
  const size_t dim = weights_.dim();
  std::vector<float> rows;
  for (size_t at = 0, count = 0; at < keys.size(); at += count) {
    count = std::min(kCallFloats / dim, keys.size() - at);
    rows.resize(count * dim);
    Status pulled = weights_.Pull(keys.subspan(at, count), rows);
    if (!pulled.ok()) return pulled;
    for (size_t k = 0; k < count; ++k) {
      weights[at + k] = rows[(k + 1) * dim - 1];
    }
  }
  return {};
}

Status KeyHistory::PullTags(std::span<const uint64_t> keys,
                            std::span<float> tags) const {
  PullPart part(weights_, keys, tags);
  return cluster_->Pull({&part.AsTags(), 1});
}

Status KeyHistory::Push(const PushPart& part) const {
  return cluster_->Push({&part, 1}).status();
}

}  // namespace paramo
