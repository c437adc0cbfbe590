#include "server/shard/round.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

namespace paramo {
namespace {

// One gradient row of a round.
struct Term {
  Key key;
  uint32_t order;  // position in the sum
  float weight;
  const float* row;
  const Contribution* part;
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

void ApplyMean(TableId table, uint32_t dim, std::vector<Term>& terms,
               absl::FunctionRef<void(const MeanGradient&)> apply) {
  std::sort(terms.begin(), terms.end(), [](const Term& a, const Term& b) {
    return a.key != b.key ? a.key < b.key : a.order < b.order;
  });
  const size_t batch_rows = std::max<size_t>(1, kFloatsPerBatch / dim);
  std::vector<float> sums(std::min(batch_rows, terms.size()) * dim);
  std::vector<float> scratch(dim);
  std::vector<Key> keys;
  std::vector<const float*> rows;
  size_t at = 0;
  while (at < terms.size()) {
    keys.clear();
    rows.clear();
    double lr_scale = 1;
    while (at < terms.size() && keys.size() < batch_rows) {
      size_t end = at + 1;
      while (end < terms.size() && terms[end].key == terms[at].key) ++end;
      const auto of_key = absl::MakeConstSpan(terms).subspan(at, end - at);
      const double scale = MeanLrScale(of_key);
      if (!keys.empty() && scale != lr_scale) break;
      lr_scale = scale;
      float* acc = sums.data() + keys.size() * dim;
      SumTerms(of_key, dim, scratch.data(), acc);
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
                        absl::FunctionRef<void(const MeanGradient&)> apply) {
  auto open = rounds_.find(round);
  if (open == rounds_.end()) return;
  uint64_t examples = 0;
  for (const auto& [worker, step] : open->second) {
    if (step.ended) examples += step.examples;
  }
  std::map<TableId, std::vector<Term>> terms_of;
  uint32_t order = 0;
  for (const auto& [worker, step] : open->second) {
    if (!step.ended || step.examples == 0) continue;
    float weight =
        static_cast<float>(step.examples) / static_cast<float>(examples);
    for (const Contribution& part : step.parts) {
      std::vector<Term>& terms = terms_of[part.table];
      for (size_t i = 0; i < part.keys.size(); ++i) {
        terms.push_back({part.keys[i], order, weight, part.rows[i], &part});
      }
      ++order;
    }
  }
  for (auto& [table, terms] : terms_of) {
    uint32_t dim = dim_of(table);
    if (dim != 0) ApplyMean(table, dim, terms, apply);  // 0: dropped meanwhile
  }
  for (const auto& [worker, step] : open->second) Forget(step);
  rounds_.erase(open);
}

}  // namespace paramo
