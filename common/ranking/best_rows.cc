#include "common/ranking/best_rows.h"

#include <algorithm>
#include <span>
#include <utility>

namespace paramo {

void BestRows::Add(ScoredRow row) {
  if (row.score < floor_ || (row.score == floor_ && row.key > floor_key_)) {
    return;
  }
  rows_.push_back(row);
  pruned_ = false;
  if (rows_.size() == 2 * k_) Prune();
}

std::span<const ScoredRow> BestRows::Sorted() {
  Prune();
  return rows_;
}

void BestRows::Prune() {
  if (std::exchange(pruned_, true)) return;
  std::ranges::sort(rows_, [](const ScoredRow& a, const ScoredRow& b) {
    return a.key != b.key ? a.key < b.key : a.score > b.score;
  });
  const auto same_key = [](const ScoredRow& a, const ScoredRow& b) {
    return a.key == b.key;
  };
  rows_.erase(std::unique(rows_.begin(), rows_.end(), same_key), rows_.end());
  std::ranges::sort(rows_, [](const ScoredRow& a, const ScoredRow& b) {
    return a.score != b.score ? a.score > b.score : a.key < b.key;
  });
  if (rows_.size() < k_) return;
  rows_.resize(k_);
  floor_ = rows_.back().score;
  floor_key_ = rows_.back().key;
}

}  // namespace paramo
