#include "common/model/joined_rows.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <functional>
#include <memory>
#include <span>
#include <utility>

#include "absl/container/flat_hash_set.h"
#include "common/base/check.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// A copy of a constant size needs no call of memcpy.
void CopyShortRow(const float* from, size_t count, float* to) {
  constexpr size_t kPiece = 4;
  size_t done = 0;
  for (; done + kPiece <= count; done += kPiece) {
    std::memcpy(to + done, from + done, kPiece * sizeof(float));
  }
  for (; done < count; ++done) to[done] = from[done];
}

// Keeps the rows of the latest keys, so that a batch is fetched only once.
class JoinedReader {
 public:
  JoinedReader(TrainedRows stored, const SparseTable& embedding)
      : stored_(std::move(stored)),
        dim_(embedding.dim),
        initial_width_(embedding.uniform) {}

  absl::StatusOr<std::vector<float>> Fetch(size_t table,
                                           const std::vector<uint64_t>& keys) {
    if (table != kWeightTable && table != kEmbeddingTable) {
      return stored_.fetch(JoinedIndexOf(table), keys);
    }
    if (table == kWeightTable || keys != keys_) {
      PARAMO_RETURN_IF_ERROR(Read(keys));
    }
    return table == kWeightTable ? weights_ : embeddings_;
  }

 private:
  absl::Status Read(const std::vector<uint64_t>& keys) {
    keys_.clear();
    PARAMO_ASSIGN_OR_RETURN(const auto rows, stored_.fetch(kWeightTable, keys));
    SplitRows(rows, dim_, weights_, embeddings_);
    // A missing row reads as its initial values, which are all small.
    const auto is_small = [&](float x) {
      return std::abs(x) <= initial_width_;
    };
    std::vector<uint64_t> doubtful;
    std::vector<size_t> places;
    for (size_t k = 0; k < keys.size(); ++k) {
      const auto row = std::span(rows).subspan(k * (dim_ + 1), dim_ + 1);
      if (!std::ranges::all_of(row, is_small)) continue;
      doubtful.push_back(keys[k]);
      places.push_back(k);
    }
    if (!doubtful.empty()) {
      PARAMO_ASSIGN_OR_RETURN(const auto found, stored_.existing(doubtful));
      const absl::flat_hash_set<uint64_t> trained(found.begin(), found.end());
      for (const size_t k : places) {
        if (!trained.contains(keys[k])) weights_[k] = 0;
      }
    }
    keys_ = keys;
    return absl::OkStatus();
  }

  const TrainedRows stored_;
  const size_t dim_;
  const float initial_width_;
  std::vector<uint64_t> keys_;
  std::vector<float> weights_;
  std::vector<float> embeddings_;
};

}  // namespace

std::vector<SparseTable> JoinTables(std::vector<SparseTable> tables) {
  // The embeddings and layers then start from the same values in both layouts.
  for (size_t t = 0; t < tables.size(); ++t) tables[t].seed_index = t;
  SparseTable& joined = tables[kWeightTable];
  joined = tables[kEmbeddingTable];
  joined.name = kJoinedTable;
  ++joined.dim;
  tables.erase(tables.begin() + kEmbeddingTable);
  return tables;
}

void SplitRows(std::span<const float> joined, size_t dim,
               std::vector<float>& weights, std::vector<float>& embeddings) {
  weights.resize(joined.size() / (dim + 1));
  embeddings.resize(weights.size() * dim);
  for (size_t k = 0; k < weights.size(); ++k) {
    const float* row = &joined[k * (dim + 1)];
    CopyShortRow(row, dim, &embeddings[k * dim]);
    weights[k] = row[dim];
  }
}

void JoinRows(std::span<const float> weights, std::span<const float> embeddings,
              std::span<float> joined) {
  PARAMO_CHECK(joined.size() == weights.size() + embeddings.size());
  if (weights.empty()) return;
  const size_t dim = embeddings.size() / weights.size();
  for (size_t k = 0; k < weights.size(); ++k) {
    float* row = &joined[k * (dim + 1)];
    CopyShortRow(&embeddings[k * dim], dim, row);
    row[dim] = weights[k];
  }
}

TrainedRows SplitTrainedRows(TrainedRows stored,
                             const std::vector<SparseTable>& tables) {
  PARAMO_CHECK(stored.existing && stored.constant.empty());
  TrainedRows rows;
  rows.existing = stored.existing;
  rows.fetch = std::bind_front(&JoinedReader::Fetch,
                               std::make_shared<JoinedReader>(
                                   std::move(stored), tables[kEmbeddingTable]));
  return rows;
}

}  // namespace paramo
