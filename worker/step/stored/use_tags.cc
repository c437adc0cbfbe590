#include "worker/step/stored/use_tags.h"

#include <algorithm>

#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/row_layout.h"

namespace paramo {
namespace {

constexpr size_t kTagBatchKeys = size_t{1} << 16;
constexpr size_t kTagBatchFloats = size_t{1} << 19;  // 2 MiB of values
constexpr size_t kScannedKeys = 4096;  // the first batch usually decides

}  // namespace

std::vector<uint64_t> KeysOf(std::span<const UsedKey> keys) {
  std::vector<uint64_t> plain(keys.size());
  std::ranges::transform(keys, plain.begin(), &UsedKey::key);
  return plain;
}

absl::StatusOr<UseTags> UseTags::Open(Cluster& cluster, const JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(Table weights,
                          OpenWeightTable(cluster, job.table_prefix));
  return UseTags(cluster, std::move(weights));
}

size_t UseTags::keys_per_call() const {
  return std::min(kTagBatchKeys, kTagBatchFloats / weights_.dim() + 1);
}

absl::Status UseTags::Store(std::span<const TrainingSummary::Key> keys) const {
  PhaseProgress progress("storing the keys' uses for model.l2", "keys");
  for (size_t at = 0; at < keys.size(); at += kTagBatchKeys) {
    PARAMO_RETURN_IF_ERROR(progress.Advance(at, 1.0 * at / keys.size()));
    std::vector<uint64_t> batch;
    std::vector<float> tags;
    for (const auto& key :
         keys.subspan(at, std::min(keys.size() - at, kTagBatchKeys))) {
      batch.push_back(key.key);
      tags.push_back(key.uses);
    }
    PARAMO_RETURN_IF_ERROR(PushTags(batch, tags));
    FaultPoint("worker.uses.stored");
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<TrainingSummary::Key>> UseTags::Fetch(
    const TableState& weights) const {
  const std::span<const uint64_t> keys = weights.keys;
  PhaseProgress progress("reading the keys' uses for model.l2", "keys");
  std::vector<TrainingSummary::Key> found;
  for (size_t at = 0; at < keys.size(); at += kTagBatchKeys) {
    PARAMO_RETURN_IF_ERROR(progress.Advance(at, 1.0 * at / keys.size()));
    const size_t count = std::min(keys.size() - at, kTagBatchKeys);
    PARAMO_ASSIGN_OR_RETURN(const auto tags, PullTags(keys.subspan(at, count)));
    for (size_t i = 0; i < count; ++i) {
      if (tags[i] == 0) continue;
      found.push_back({keys[at + i], tags[i], weights.values[at + i]});
    }
  }
  return found;
}

template <typename Visit>
absl::Status UseTags::ScanKeys(const char* activity, Visit visit) const {
  PhaseProgress progress(activity);
  RowScanner scanner = weights_.Scan({.batch_rows = kScannedKeys});
  RowBatch batch;
  for (uint64_t rows = 0;; rows += batch.keys.size()) {
    PARAMO_RETURN_IF_ERROR(progress.Advance(rows));
    const Result<bool> more = scanner.Next(batch);
    if (!more.ok() || !*more) return FromClient(more.status());
    PARAMO_ASSIGN_OR_RETURN(const bool continues, visit(batch.keys));
    if (!continues) return absl::OkStatus();
  }
}

absl::StatusOr<bool> UseTags::IsEmpty() const {
  bool is_empty = true;
  const auto check = [&](const auto& keys) -> absl::StatusOr<bool> {
    PARAMO_ASSIGN_OR_RETURN(const auto tags, PullTags(keys));
    is_empty = std::ranges::max(tags) == 0;
    return is_empty;
  };
  PARAMO_RETURN_IF_ERROR(
      ScanKeys("checking the keys' uses for model.l2", check));
  return is_empty;
}

absl::Status UseTags::Clear() const {
  const auto clear = [&](const auto& keys) -> absl::StatusOr<bool> {
    PARAMO_RETURN_IF_ERROR(PushTags(keys, std::vector<float>(keys.size())));
    return true;
  };
  return ScanKeys("clearing the keys' uses for model.l2", clear);
}

absl::Status UseTags::ReadTags(std::span<UsedKey> keys) const {
  PARAMO_ASSIGN_OR_RETURN(const auto tags, PullTags(KeysOf(keys)));
  for (size_t k = 0; k < keys.size(); ++k) keys[k].uses.earlier = tags[k];
  return absl::OkStatus();
}

absl::Status UseTags::ReadWeights(std::span<UsedKey> keys) const {
  std::vector<uint64_t> known;
  for (const UsedKey& key : keys) {
    if (key.uses.earlier > 0) known.push_back(key.key);
  }
  if (known.empty()) return absl::OkStatus();
  const size_t dim = weights_.dim();
  std::vector<float> rows(known.size() * dim);
  PARAMO_RETURN_IF_ERROR(FromClient(weights_.Pull(known, rows)));
  for (size_t row = 0; UsedKey& key : keys) {
    if (key.uses.earlier > 0) key.uses.weight = rows[++row * dim - 1];
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<float>> UseTags::PullTags(
    std::span<const uint64_t> keys) const {
  std::vector<float> tags(keys.size());
  PullPart part(weights_, keys, tags);
  PARAMO_RETURN_IF_ERROR(FromClient(cluster_->Pull({&part.AsTags(), 1})));
  return tags;
}

absl::Status UseTags::PushTags(std::span<const uint64_t> keys,
                               std::span<const float> tags) const {
  PushPart part(weights_, keys, tags);
  return FromClient(cluster_->Push({&part.AsTags(), 1}).status());
}

}  // namespace paramo
