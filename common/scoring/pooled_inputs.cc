#include "common/scoring/pooled_inputs.h"

#include <algorithm>
#include <iterator>
#include <span>

#include "common/base/status.h"
#include "common/features/cell_values.h"

namespace paramo::scoring {
namespace {

// Adds `embedding` times `value` to `sum`, and returns the pairs of that term
// with the terms that were in the sum.
float AddTerm(const float* embedding, float value, std::span<float> sum) {
  float pairs = 0;
  for (size_t d = 0; d < sum.size(); ++d) {
    const float term = embedding[d] * value;
    pairs += term * sum[d];
    sum[d] += term;
  }
  return pairs;
}

}  // namespace

absl::StatusOr<PooledInputs> PooledInputs::Pool(
    const SparseFeatures& shared, const ModelSchema& schema,
    const std::vector<std::string>& entries, const RowLookup& lookup) {
  PooledInputs pooled;
  const size_t dim = pooled.dim_ = schema.model.dim;
  pooled.unseen_.resize(schema.format.fields());
  if (shared.keys.empty()) return pooled;
  PARAMO_ASSIGN_OR_RETURN(const auto rows, lookup(entries, shared.keys));
  const std::vector<uint64_t> columns = ComputeColumnKeys(schema.format);
  std::vector<StandIn>& stand_ins = pooled.stand_ins_;
  for (size_t i = 0; i < shared.keys.size(); ++i) {
    const uint32_t field = shared.fields[i];
    const float weight = rows[0].values[i];
    // As in ExampleScorer, an unseen key adds nothing.
    if (weight == 0 && rows[0].found[i] == 0) {
      ++pooled.unseen_[field];
      continue;
    }
    if (stand_ins.empty() || stand_ins.back().field != field) {
      pooled.index_of_key_[columns[field]] = stand_ins.size();
      stand_ins.push_back({columns[field], field, std::vector<float>(1 + dim)});
    }
    const std::span<float> row = std::span(stand_ins.back().row);
    row[0] += weight * shared.values[i];
    if (dim == 0) continue;
    row[0] +=
        AddTerm(&rows[1].values[i * dim], shared.values[i], row.subspan(1));
  }
  return pooled;
}

void PooledInputs::AppendTo(SparseFeatures& sparse) const {
  for (const StandIn& stand_in : stand_ins_) {
    sparse.keys.push_back(stand_in.key);
    sparse.values.push_back(1);
    sparse.fields.push_back(stand_in.field);
  }
  sparse.offsets.back() = sparse.keys.size();
}

absl::StatusOr<std::vector<FoundRows>> PooledInputs::LookUp(
    const RowLookup& lookup, const std::vector<std::string>& entries,
    const std::vector<uint64_t>& keys) const {
  if (stand_ins_.empty()) return lookup(entries, keys);
  std::vector<uint64_t> stored_keys;
  std::ranges::copy_if(
      keys, std::back_inserter(stored_keys),
      [&](uint64_t key) { return !index_of_key_.contains(key); });
  PARAMO_ASSIGN_OR_RETURN(const auto stored, lookup(entries, stored_keys));
  std::vector<FoundRows> result(entries.size());
  for (size_t next = 0; const uint64_t key : keys) {
    const auto found = index_of_key_.find(key);
    const bool is_stored = found == index_of_key_.end();
    for (size_t t = 0; t < result.size(); ++t) {
      const size_t dim = t == 0 ? 1 : dim_;
      const float* row = is_stored ? &stored[t].values[next * dim]
                                   : &stand_ins_[found->second].row[t];
      result[t].values.insert(result[t].values.end(), row, row + dim);
      result[t].found += is_stored ? stored[t].found[next] : '\1';
    }
    next += is_stored;
  }
  return result;
}

}  // namespace paramo::scoring
