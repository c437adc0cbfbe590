#include "worker/step/two_rates.h"

#include <algorithm>

namespace paramo {

TwoRates::TwoRates(const JobFile& job, const std::vector<SparseTable>& tables)
    : tables_(tables),
      shares_keys_(job.classifier()),
      recent_(tables.size(), RecentKeys(job.workers)) {
  for (int side = 0; side < kSidesMax; ++side) {
    frequent_[side].resize(tables.size());
    rare_[side].resize(tables.size());
  }
}

void TwoRates::Split(const SparseStep& step, MutableRows gradients, int side) {
  const RecentKeys::Classes* classes = nullptr;
  for (size_t t = 0; t < tables_.size(); ++t) {
    if (tables_[t].dense) continue;
    const std::vector<uint64_t>& keys = step.parts[t].keys;
    if (classes == nullptr || !shares_keys_) classes = &recent_[t].Add(keys);
    const size_t dim = tables_[t].dim;
    frequent_[side][t].Select(classes->frequent, keys, gradients[t], dim);
    rare_[side][t].Select(classes->rare, keys, gradients[t], dim);
  }
}

void TwoRates::AddFrequentParts(const ClusterTables& cluster, int side,
                                std::vector<PushPart>& parts) const {
  AddParts(cluster, frequent_[side], parts);
}

void TwoRates::AddRareParts(const ClusterTables& cluster, int side,
                            std::vector<PushPart>& parts) const {
  AddParts(cluster, rare_[side], parts);
}

void TwoRates::Rows::Select(std::span<const uint32_t> indices,
                            std::span<const uint64_t> all_keys,
                            std::span<const float> all_gradients, size_t dim) {
  keys.resize(indices.size());
  gradients.resize(indices.size() * dim);
  for (size_t i = 0; i < indices.size(); ++i) {
    keys[i] = all_keys[indices[i]];
    std::copy_n(&all_gradients[indices[i] * dim], dim, &gradients[i * dim]);
  }
}

void TwoRates::AddParts(const ClusterTables& cluster,
                        const std::vector<Rows>& tables,
                        std::vector<PushPart>& parts) {
  for (size_t t = 0; t < tables.size(); ++t) {
    const Rows& rows = tables[t];
    if (rows.keys.empty()) continue;
    parts.emplace_back(cluster.table(t), std::span(rows.keys),
                       std::span(rows.gradients));
  }
}

}  // namespace paramo
