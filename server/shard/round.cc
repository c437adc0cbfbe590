#include "server/shard/round.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <functional>
#include <utility>

namespace paramo {
namespace {

// One gradient row of a round.
struct Term {
  Key key;
  float weight;
  const float* row;
  const Contribution* part;
};

// A contribution with its share of the round.
struct Share {
  const Contribution* part;
  float weight;
};

// Memory that the tables of one round use in turn.
struct Scratch {
  std::vector<Term> terms;
  std::vector<Term> merged;
  std::vector<float> sums;
  std::vector<float> decoded;
  std::vector<Key> keys;
  std::vector<const float*> rows;
};

// Floats summed at a time: 64 KiB, which stay in L2 until the rule reads them.
constexpr size_t kFloatsPerBatch = 16384;

float LoadFloat(const float* unaligned, size_t i) {
  float value;
  std::memcpy(&value, reinterpret_cast<const char*>(unaligned) + i * 4, 4);
  return value;
}

// acc = sum of weight x row over the terms of one key, in their order.
// Rows are decoded to `scratch` [dim], one at a time.
void SumTerms(absl::Span<const Term> terms, uint32_t dim, float* scratch,
              float* acc) {
  const Term& first = terms[0];
  const float* row = first.part->codec->Floats(first.row, dim, 1, scratch);
  for (uint32_t i = 0; i < dim; ++i) {
    acc[i] = first.weight * LoadFloat(row, i);
  }
  for (const Term& term : terms.subspan(1)) {
    row = term.part->codec->Floats(term.row, dim, 1, scratch);
    for (uint32_t i = 0; i < dim; ++i) {
      acc[i] = std::fma(term.weight, LoadFloat(row, i), acc[i]);
    }
  }
}

// The weighted mean over the terms of one key; exact if all scales are equal.
double MeanLrScale(absl::Span<const Term> terms) {
  const double first = terms[0].part->lr_scale;
  double weights = 0, excess = 0;
  for (const Term& term : terms) {
    weights += term.weight;
    excess = std::fma(double{term.weight}, term.part->lr_scale - first, excess);
  }
  return excess == 0 ? first : first + excess / weights;
}

bool IsAscending(absl::Span<const Key> keys) {
  return std::ranges::adjacent_find(keys, std::greater_equal()) == keys.end();
}

// Lists the terms by key; those of one key stay in the order of `shares`.
// Clients send ascending keys, so merging is enough for a few workers.
void ListTerms(absl::Span<const Share> shares, Scratch& scratch) {
  constexpr size_t kMergedMax = 4;
  const auto by_key = [](const Term& a, const Term& b) {
    return a.key < b.key;
  };
  std::vector<Term>& terms = scratch.terms;
  terms.clear();
  bool merges = shares.size() <= kMergedMax;
  for (const auto& [part, weight] : shares) {
    const auto before = static_cast<ptrdiff_t>(terms.size());
    for (size_t i = 0; i < part->keys.size(); ++i) {
      terms.push_back({part->keys[i], weight, part->rows[i], part});
    }
    merges = merges && IsAscending(part->keys);
    if (!merges || before == 0) continue;
    scratch.merged.resize(terms.size());
    std::merge(terms.begin(), terms.begin() + before, terms.begin() + before,
               terms.end(), scratch.merged.begin(), by_key);
    terms.swap(scratch.merged);
  }
  if (!merges) std::stable_sort(terms.begin(), terms.end(), by_key);
}

// `shares` are those of one table.
void ApplyMean(uint32_t dim, absl::Span<const Share> shares, bool latest,
               Scratch& scratch,
               absl::FunctionRef<void(const MeanGradient&)> apply) {
  const Contribution& first = *shares[0].part;
  const TableId table = first.table;
  if (shares.size() == 1 && shares[0].weight == 1 && first.codec->in_place &&
      IsAscending(first.keys)) {
    return apply({table, first.keys, first.rows, first.lr_scale});
  }
  ListTerms(shares, scratch);
  auto& [terms, merged, sums, decoded, keys, rows] = scratch;
  const size_t batch_rows = std::max<size_t>(1, kFloatsPerBatch / dim);
  sums.resize(std::max(sums.size(), std::min(batch_rows, terms.size()) * dim));
  decoded.resize(std::max<size_t>(decoded.size(), dim));
  size_t at = 0;
  while (at < terms.size()) {
    keys.clear();
    rows.clear();
    double lr_scale = 1;
    while (at < terms.size() && keys.size() < batch_rows) {
      size_t end = at + 1;
      while (end < terms.size() && terms[end].key == terms[at].key) ++end;
      if (latest) at = end - 1;
      const auto of_key = absl::MakeConstSpan(terms).subspan(at, end - at);
      const double scale = MeanLrScale(of_key);
      if (!keys.empty() && scale != lr_scale) break;
      lr_scale = scale;
      float* acc = sums.data() + keys.size() * dim;
      SumTerms(of_key, dim, decoded.data(), acc);
      keys.push_back(terms[at].key);
      rows.push_back(acc);
      at = end;
    }
    apply({table, keys, rows, lr_scale});
  }
}

}  // namespace

void RoundBuffer::Add(WorkerClock clock, WorkerId worker, Contribution part) {
  bytes_ += part.bytes;
  rounds_[clock][worker].parts.push_back(std::move(part));
}

void RoundBuffer::End(WorkerClock clock, WorkerId worker, uint32_t examples) {
  WorkerStep& step = rounds_[clock][worker];
  step.examples = examples;
  step.ended = true;
}

size_t RoundBuffer::DropWorker(WorkerId worker, WorkerClock first_without) {
  size_t dropped = 0;
  for (auto& [clock, steps] : rounds_) {
    auto step = steps.find(worker);
    if (step == steps.end()) continue;
    if (step->second.ended && clock < first_without) continue;
    dropped += step->second.parts.size();
    Forget(step->second);
    steps.erase(step);
  }
  // A replica that is restored has no empty ones either.
  std::erase_if(rounds_,
                [](const auto& round) { return round.second.empty(); });
  return dropped;
}

void RoundBuffer::Forget(const WorkerStep& step) {
  for (const Contribution& part : step.parts) bytes_ -= part.bytes;
}

void RoundBuffer::Close(WorkerClock round,
                        absl::FunctionRef<uint32_t(TableId)> dim_of,
                        absl::FunctionRef<void(const MeanGradient&)> apply,
                        absl::FunctionRef<void(const Contribution&)> announce,
                        absl::FunctionRef<bool(TableId)> takes_latest) {
  auto open = rounds_.find(round);
  if (open == rounds_.end()) return;
  uint64_t examples = 0;
  for (const auto& [worker, step] : open->second) {
    if (step.ended) examples += step.examples;
  }
  std::vector<Share> shares;
  for (const auto& [worker, step] : open->second) {
    if (!step.ended) continue;
    for (const Contribution& part : step.parts) {
      if (takes_latest(part.table)) {
        shares.push_back({&part, 1});
      } else if (step.examples > 0) {
        shares.push_back({&part, static_cast<float>(step.examples) /
                                     static_cast<float>(examples)});
      }
    }
  }
  const auto table_of = [](const Share& share) { return share.part->table; };
  std::ranges::stable_sort(shares, {}, table_of);
  for (const Share& share : shares) announce(*share.part);
  Scratch scratch;
  for (auto begin = shares.begin(); begin != shares.end();) {
    const TableId table = table_of(*begin);
    const auto end =
        std::ranges::upper_bound(begin, shares.end(), table, {}, table_of);
    if (const uint32_t dim = dim_of(table); dim != 0) {  // 0: dropped meanwhile
      ApplyMean(dim, {&*begin, static_cast<size_t>(end - begin)},
                takes_latest(table), scratch, apply);
    }
    begin = end;
  }
  for (const auto& [worker, step] : open->second) Forget(step);
  rounds_.erase(open);
}

}  // namespace paramo
