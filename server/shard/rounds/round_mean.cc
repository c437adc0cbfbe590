#include "server/shard/rounds/round_mean.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <span>
#include <utility>

#include "common/mem/prefetch.h"

namespace paramo {
namespace {

// Floats summed at a time: 64 KiB, which stay in L2 until the rule reads them.
constexpr uint32_t kFloatsPerBatch = 16384;
constexpr size_t kRowsPerBatchMax = 256;
// Smaller sums use the stack, which is in the cache, unlike allocated memory.
constexpr size_t kStackFloats = 4096;

template <typename T>
[[gnu::always_inline]] inline void PrefetchStart(const T* items, size_t size) {
  constexpr size_t kBytesMax = size_t{16} << 10;
  const size_t bytes = std::min(size * sizeof(T), kBytesMax);
  for (size_t at = 0; at < bytes; at += 64) {
    __builtin_prefetch(reinterpret_cast<const char*>(items) + at);
  }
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
  AllocateArrays();
  ListShares(describe);
  uint32_t terms = 0;
  for (Table& table : tables_) table.begin = table.end = terms += table.end;
  // Lists grow at the front, so the last contribution comes first.
  uint32_t term_count = 0;
  for (size_t share = share_count_; share-- > 0;) {
    // A share has too few rows for the processor to prefetch them by itself.
    if (constexpr size_t kAhead = 2; share >= kAhead) {
      const Share& coming = shares_[share - kAhead];
      const auto rows = coming.part->rows;
      Prefetch(rows.data(), rows.size() * sizeof(const float*));
      Prefetch(coming.numbers, rows.size() * sizeof(uint32_t));
    }
    PrependTerms(share, term_count);
  }
}

// Groups the remaining keys first, because the sizes depend on them.
void RoundMean::AllocateArrays() {
  size_t terms = 0, parts = 0, tables = 0;
  for (auto& [worker, step] : round_.steps) {
    if (!step.ended) continue;
    for (Contribution& contribution : step.contributions) {
      round_.Group(contribution);
      terms += contribution.numbers.size();
      parts += contribution.parts.size();
      tables = std::max(tables, contribution.parts.size());
    }
  }
  tables_.reserve(tables);
  table_indices_.reserve(tables);
  selected_.reserve(tables);
  const size_t places = rows() + 1;  // selecting writes one place ahead
  arena_ =
      Arena(Arena::BytesOf<Share>(parts) + Arena::BytesOf<Term>(terms) +
            Arena::BytesOf<uint32_t>(terms) + Arena::BytesOf<Row>(places) +
            Arena::BytesOf<Key>(places) + 2 * Arena::BytesOf<uint32_t>(places));
  shares_ = arena_.Take<Share>(parts);
  terms_ = arena_.Take<Term>(terms);
  order_ = arena_.Take<uint32_t>(terms);
  rows_ = arena_.Take<Row>(places);
  selected_keys_ = arena_.Take<Key>(places);
  selected_terms_ = arena_.Take<uint32_t>(places);
  notes_ = arena_.Take<uint32_t>(places);
  std::fill_n(rows_, places, Row{});
}

// Leaves the number of each table's terms in its `end`.
void RoundMean::ListShares(absl::FunctionRef<TableInfo(TableId)> describe) {
  uint64_t examples = 0;
  for (const auto& [worker, step] : round_.steps) {
    if (step.ended) examples += step.examples;
  }
  for (const auto& [worker, step] : round_.steps) {
    if (!step.ended) continue;
    const float weight =
        step.examples == 0
            ? 0
            : static_cast<float>(step.examples) / static_cast<float>(examples);
    for (const Contribution& contribution : step.contributions) {
      charged_ = charged_ && !contribution.grouping.empty();
      const uint32_t* numbers = contribution.numbers.data();
      for (const ContributedRows& part : contribution.parts) {
        AddShare(part, numbers, weight, describe);
        numbers += part.keys.size();
      }
    }
  }
}

void RoundMean::AddShare(const ContributedRows& part, const uint32_t* numbers,
                         float weight,
                         absl::FunctionRef<TableInfo(TableId)> describe) {
  const auto [entry, added] =
      table_indices_.try_emplace(part.table, tables_.size());
  if (added)
    tables_.push_back({part.table, describe(part.table), part.lr_scale});
  Table& table = tables_[entry->second];
  if (table.info.takes_latest) weight = 1;
  if (table.info.dim == 0 || weight == 0) return;
  if (table.lr_scale != part.lr_scale) table.lr_scale.reset();
  table.end += part.keys.size();
  shares_[share_count_++] = {&part, numbers, part.codec, weight, entry->second};
}

// Here and in selecting, a write is made in any case and kept by advancing a
// count. A branch on whether a row is new would often be mispredicted.
void RoundMean::PrependTerms(uint32_t share, uint32_t& term_count) {
  const auto rows = shares_[share].part->rows;
  const uint32_t* numbers = shares_[share].numbers;
  Table& table = tables_[shares_[share].table_index];
  const bool takes_latest = table.info.takes_latest;
  uint32_t begin = table.begin, term = term_count;
  for (size_t i = rows.size(); i-- > 0;) {
    const uint32_t number = numbers[i];
    const uint32_t next = rows_[number].first_term;
    if (takes_latest && next != kNone) continue;
    order_[begin - 1] = number;
    begin -= next == kNone ? 1 : 0;
    terms_[term] = {rows[i], share, next};
    rows_[number].first_term = term++;
  }
  table.begin = begin;
  term_count = term;
}

const RoundMean::TableInfo* RoundMean::Find(TableId table) const {
  const auto index = table_indices_.find(table);
  return index == table_indices_.end() ? nullptr : &tables_[index->second].info;
}

void RoundMean::Select(TableId table, std::span<const Key> keys,
                       uint32_t* places) {
  const auto index = table_indices_.find(table);
  if (index == table_indices_.end()) {
    std::fill_n(places, keys.size(), kNone);
    return;
  }
  round_.keys.Find(table, keys, places);
  const auto other = static_cast<uint32_t>(rows());
  uint32_t end = places_;
  for (size_t i = 0; i < keys.size(); ++i) {
    Row& row = rows_[std::min(places[i], other)];
    const uint32_t term = std::exchange(row.first_term, kNone);
    const uint32_t is_new = term != kNone ? 1 : 0;
    selected_keys_[end] = keys[i];
    selected_terms_[end] = term;
    places[i] = row.place &= end | (is_new - 1);  // kNone has all bits set
    end += is_new;
  }
  EndSelection(index->second, end);
}

// Another thread may have made the arrays.
void RoundMean::SelectRest() {
  if (tables_.empty()) return;
  PrefetchStart(rows_, rows() + 1);
  PrefetchStart(shares_, share_count_);
  PrefetchStart(order_, tables_.back().end);
  PrefetchStart(terms_, tables_.back().end);
  for (uint32_t index = 0; index < tables_.size(); ++index) {
    uint32_t end = places_;
    for (const uint32_t number : std::span(order_ + tables_[index].begin,
                                           order_ + tables_[index].end)) {
      const uint32_t term = std::exchange(rows_[number].first_term, kNone);
      selected_keys_[end] = round_.keys.key(number);
      selected_terms_[end] = term;
      end += term != kNone ? 1 : 0;
    }
    EndSelection(index, end);
  }
}

void RoundMean::EndSelection(uint32_t table_index, uint32_t end) {
  const uint32_t begin = std::exchange(places_, end);
  if (begin == end) return;
  selected_.push_back({.target = tables_[table_index].info.target,
                       .keys = {&selected_keys_[begin], end - begin},
                       .first_place = begin,
                       .table_index = table_index});
}

void RoundMean::Sum(absl::FunctionRef<void(const MeanGradient&)> apply) {
  for (const Selection& selection : selected_) SumSelection(selection, apply);
  selected_.clear();
  scratch_.reset();
  scratch_floats_ = 0;
}

void RoundMean::SumSelection(
    const Selection& selection,
    absl::FunctionRef<void(const MeanGradient&)> apply) {
  const Table& table = tables_[selection.table_index];
  const uint32_t dim = table.info.dim;
  const size_t prefetched = std::min(dim, 32U) * sizeof(float);
  const size_t batch_rows =
      std::clamp<size_t>(kFloatsPerBatch / dim, 1, kRowsPerBatchMax);
  const auto keys = selection.keys;
  const float* rows[kRowsPerBatchMax];
  alignas(64) float stack[kStackFloats];
  for (size_t at = 0; at < keys.size();) {
    const uint32_t* terms = &selected_terms_[selection.first_place + at];
    const size_t most = std::min(batch_rows, keys.size() - at);
    const double lr_scale =
        table.lr_scale ? *table.lr_scale : MeanLrScale(terms_[terms[0]]);
    size_t n = 0;
    for (; n < most; ++n) {
      const Term& term = terms_[terms[n]];
      if (!table.lr_scale && n > 0 && MeanLrScale(term) != lr_scale) break;
      rows[n] = term.row;
      Prefetch(term.row, prefetched);
      for (uint32_t i = term.next; i != kNone; i = terms_[i].next) {
        Prefetch(terms_[i].row, prefetched);
      }
    }
    for (size_t i = 0; i < n; ++i) {
      const Term& term = terms_[terms[i]];
      const Share& share = shares_[term.share];
      if (term.next == kNone && share.weight == 1 && share.codec->in_place) {
        continue;
      }
      const size_t floats = (most + 1) * dim;
      float* decoded = floats <= kStackFloats ? stack : Scratch(floats);
      float* sum = decoded + (i + 1) * dim;
      SumTerms(term, dim, decoded, sum);
      rows[i] = sum;
    }
    apply(
        {table.id, selection.target, keys.subspan(at, n), {rows, n}, lr_scale});
    at += n;
  }
}

float* RoundMean::Scratch(size_t floats) {
  if (scratch_floats_ < floats) {
    scratch_ = std::make_unique_for_overwrite<float[]>(floats);
    scratch_floats_ = floats;
  }
  return scratch_.get();
}

// The weighted mean over the terms of one key; exact if all scales are equal.
double RoundMean::MeanLrScale(const Term& first) const {
  const double scale = shares_[first.share].part->lr_scale;
  if (first.next == kNone) return scale;
  double weights = shares_[first.share].weight, excess = 0;
  for (uint32_t at = first.next; at != kNone; at = terms_[at].next) {
    const Share& share = shares_[terms_[at].share];
    weights += share.weight;
    excess =
        std::fma(double{share.weight}, share.part->lr_scale - scale, excess);
  }
  return excess == 0 ? scale : scale + excess / weights;
}

// Encoded rows pass through `decoded` [dim], one at a time.
void RoundMean::SumTerms(const Term& first, uint32_t dim, float* decoded,
                         float* __restrict sum) const {
  const auto floats = [&](const Term& term) {
    return shares_[term.share].codec->Floats(term.row, dim, 1, decoded);
  };
  const float* row = floats(first);
  float weight = shares_[first.share].weight;
  for (size_t i = 0; i < dim; ++i) sum[i] = weight * LoadFloat(row, i);
  for (uint32_t at = first.next; at != kNone; at = terms_[at].next) {
    row = floats(terms_[at]);
    weight = shares_[terms_[at].share].weight;
    for (size_t i = 0; i < dim; ++i) {
      sum[i] = std::fma(weight, LoadFloat(row, i), sum[i]);
    }
  }
}

}  // namespace paramo
