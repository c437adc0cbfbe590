#include "server/shard/rounds/round_mean.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

#include "common/mem/prefetch.h"

namespace paramo {
namespace {

// Floats summed at a time: 64 KiB, which stay in L2 until the rule reads them.
constexpr size_t kFloatsPerBatch = 16384;
constexpr size_t kRowsPerBatchMax = 256;

template <typename T>
[[gnu::always_inline]] inline void PrefetchStart(const std::vector<T>& items) {
  constexpr size_t kBytesMax = size_t{16} << 10;
  const size_t count = std::min(items.size(), kBytesMax / sizeof(T));
  for (size_t i = 0; i < count; i += 64 / sizeof(T))
    __builtin_prefetch(&items[i]);
}

float LoadFloat(const float* unaligned, size_t i) {
  float value = 0;
  std::memcpy(&value, reinterpret_cast<const char*>(unaligned) + i * 4, 4);
  return value;
}

}  // namespace

RoundMean::RoundMean(Round round,
                     absl::FunctionRef<TableInfo(TableId)> describe)
    : round_(std::move(round)) {
  uint64_t examples = 0;
  size_t terms = 0, parts = 0, tables = 0;
  // With the examples of their steps.
  std::vector<std::pair<const Contribution*, uint32_t>> counted;
  for (auto& [worker, step] : round_.steps) {
    if (!step.ended) continue;
    examples += step.examples;
    for (Contribution& contribution : step.contributions) {
      round_.Group(contribution);
      charged_ = charged_ && !contribution.grouping.empty();
      terms += contribution.numbers.size();
      parts += contribution.parts.size();
      tables = std::max(tables, contribution.parts.size());
      counted.emplace_back(&contribution, step.examples);
    }
  }
  tables_.reserve(tables);
  selected_.reserve(tables);
  shares_.reserve(parts);
  terms_.reserve(terms);
  rows_.resize(round_.keys.size());
  selected_keys_.reserve(rows_.size());
  selected_terms_.reserve(rows_.size());
  // Lists grow at the front, so the last contribution comes first.
  for (; !counted.empty(); counted.pop_back()) {
    const auto [contribution, own] = counted.back();
    const uint32_t* numbers = contribution->numbers.data();
    for (const ContributedRows& part : contribution->parts) {
      const auto [entry, added] = tables_.try_emplace(part.table);
      Table& table = entry->second;
      if (added) table.info = describe(part.table);
      if (table.info.takes_latest) {
        Prepend(part, numbers, 1, table);
      } else if (table.info.dim > 0 && own > 0) {
        Prepend(part, numbers,
                static_cast<float>(own) / static_cast<float>(examples), table);
      }
      numbers += part.keys.size();
    }
  }
}

void RoundMean::Prepend(const ContributedRows& part, const uint32_t* numbers,
                        float weight, Table& table) {
  const auto share = static_cast<uint32_t>(shares_.size());
  shares_.push_back({part.codec, part.lr_scale, weight});
  for (size_t i = part.keys.size(); i-- > 0;) {
    Row& row = rows_[numbers[i]];
    if (row.first_term == kNone) {
      row.next = std::exchange(table.first_row, numbers[i]);
    } else if (table.info.takes_latest) {
      continue;
    }
    Term& term = terms_.emplace_back();
    term.row = part.rows[i];
    term.share = share;
    term.next = std::exchange(row.first_term, terms_.size() - 1);
  }
}

const RoundMean::TableInfo* RoundMean::Find(TableId table) const {
  const auto found = tables_.find(table);
  return found == tables_.end() ? nullptr : &found->second.info;
}

inline void RoundMean::SelectRow(uint32_t number) {
  const uint32_t term = std::exchange(rows_[number].first_term, kNone);
  if (term == kNone) return;
  selected_keys_.push_back(round_.keys.key(number));
  selected_terms_.push_back(term);
  __builtin_prefetch(&terms_[term]);
}

size_t RoundMean::Select(TableId table, absl::Span<const Key> keys,
                         uint32_t* shared) {
  const TableInfo* info = Find(table);
  if (info == nullptr) return 0;
  const size_t begin = selected_keys_.size();
  round_.keys.Find(table, keys, shared);
  size_t count = 0;
  for (size_t i = 0; i < keys.size(); ++i) {
    if (shared[i] == kNone) continue;
    SelectRow(shared[i]);
    shared[count++] = i;
  }
  EndSelection(table, info->dim, begin);
  return count;
}

// Another thread may have made the lists, and following them would miss the
// cache one entry at a time.
void RoundMean::SelectRest() {
  PrefetchStart(rows_);
  PrefetchStart(shares_);
  for (const auto& [id, table] : tables_) {
    const size_t begin = selected_keys_.size();
    for (uint32_t row = table.first_row; row != kNone; row = rows_[row].next) {
      SelectRow(row);
    }
    EndSelection(id, table.info.dim, begin);
  }
}

void RoundMean::EndSelection(TableId table, uint32_t dim, size_t begin) {
  const auto keys = absl::MakeConstSpan(selected_keys_).subspan(begin);
  if (!keys.empty()) selected_.push_back({table, dim, keys});
}

void RoundMean::Sum(absl::FunctionRef<void(const MeanGradient&)> apply) {
  for (const Selection& selection : selected_) SumSelection(selection, apply);
  selected_.clear();
  selected_keys_.clear();
  selected_terms_.clear();
  scratch_ = std::vector<float>();
}

void RoundMean::SumSelection(
    const Selection& selection,
    absl::FunctionRef<void(const MeanGradient&)> apply) {
  const auto& [table, dim, keys] = selection;
  const uint32_t* terms = &selected_terms_[keys.data() - selected_keys_.data()];
  const size_t batch_rows =
      std::clamp<size_t>(kFloatsPerBatch / dim, 1, kRowsPerBatchMax);
  const float* rows[kRowsPerBatchMax];
  for (size_t at = 0; at < keys.size();) {
    const size_t most = std::min(batch_rows, keys.size() - at);
    const double lr_scale = MeanLrScale(terms_[terms[at]]);
    size_t n = 0;
    for (; n < most; ++n) {
      const Term& term = terms_[terms[at + n]];
      if (n > 0 && MeanLrScale(term) != lr_scale) break;
      Prefetch(term.row, std::min(dim, 32U) * sizeof(float));
      const Share& share = shares_[term.share];
      if (term.next == kNone && share.weight == 1 && share.codec->in_place) {
        rows[n] = term.row;
        continue;
      }
      scratch_.resize(std::max(scratch_.size(), (batch_rows + 1) * dim));
      float* sum = &scratch_[(n + 1) * dim];
      SumTerms(term, dim, scratch_.data(), sum);
      rows[n] = sum;
    }
    apply({table, keys.subspan(at, n), {rows, n}, lr_scale});
    at += n;
  }
}

// The weighted mean over the terms of one key; exact if all scales are equal.
double RoundMean::MeanLrScale(const Term& first) const {
  const double scale = shares_[first.share].lr_scale;
  if (first.next == kNone) return scale;
  double weights = shares_[first.share].weight, excess = 0;
  for (uint32_t at = first.next; at != kNone; at = terms_[at].next) {
    const Share& share = shares_[terms_[at].share];
    weights += share.weight;
    excess = std::fma(double{share.weight}, share.lr_scale - scale, excess);
  }
  return excess == 0 ? scale : scale + excess / weights;
}

// Encoded rows pass through `decoded` [dim], one at a time.
void RoundMean::SumTerms(const Term& first, uint32_t dim, float* decoded,
                         float* sum) const {
  Share share = shares_[first.share];
  const float* row = share.codec->Floats(first.row, dim, 1, decoded);
  for (uint32_t i = 0; i < dim; ++i) sum[i] = share.weight * LoadFloat(row, i);
  for (uint32_t at = first.next; at != kNone; at = terms_[at].next) {
    share = shares_[terms_[at].share];
    row = share.codec->Floats(terms_[at].row, dim, 1, decoded);
    for (uint32_t i = 0; i < dim; ++i) {
      sum[i] = std::fma(share.weight, LoadFloat(row, i), sum[i]);
    }
  }
}

}  // namespace paramo
