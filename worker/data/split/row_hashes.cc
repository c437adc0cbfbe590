#include "worker/data/split/row_hashes.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "common/base/random.h"
#include "common/hash/hash128.h"
#include "common/text/feature_key.h"
#include "worker/data/indexed_dataset.h"

namespace paramo {
namespace {

constexpr size_t kSmallestHashes = 1024;

void AppendBit(bool bit, uint64_t place, std::vector<uint8_t>& bits) {
  if (place % 8 == 0) bits.push_back(0);
  if (bit) bits.back() |= 1 << (place % 8);
}

}  // namespace

// A repeated hash is kept twice, which shows how common equal rows are.
void DistinctHashes::Add(uint64_t hash) {
  if (full() && hash >= smallest.back()) return;
  const auto at = std::ranges::lower_bound(smallest, hash);
  if (smallest.end() - at >= 2 && at[1] == hash) return;
  smallest.insert(at, hash);
  if (smallest.size() > kSmallestHashes) smallest.pop_back();
}

void DistinctHashes::Merge(const DistinctHashes& other) {
  for (const uint64_t hash : other.smallest) Add(hash);
}

double DistinctHashes::Estimate() const {
  double count = 0;
  for (size_t i = 0; i < smallest.size(); ++i) {
    count += i == 0 || smallest[i] != smallest[i - 1];
  }
  return full() ? (count - 1) * 0x1p64 / smallest.back() : count;
}

bool DistinctHashes::full() const { return smallest.size() == kSmallestHashes; }

void BlockRows::Add(const RowHash& row) {
  if (totals.rows == 0) totals.first = row.values;
  AppendBit(IsHeldOut(row.values), totals.rows, held_out);
  AppendBit(row.has_id && IsHeldOut(row.id), totals.rows, held_out_by_id);
  if (row.has_id) ids.Add(Mix64(~row.id));
  totals.with_id += row.has_id;
  ++totals.rows;
  totals.weighted += row.weighted;
  totals.contents += row.labelled;
  labelled.Add(row.labelled);
  distinct.Add(Mix64(~row.values));
}

void BlockRows::MoveSamplesTo(BlockRows& other) {
  other.distinct.Merge(std::exchange(distinct, {}));
  other.ids.Merge(std::exchange(ids, {}));
  other.labelled.Merge(std::exchange(labelled, {}));
}

RowHasher::RowHasher(const ExampleFormat& format) {
  for (const auto* names :
       {&format.numeric, &format.categorical, &format.multi_valued}) {
    for (const std::string& name : *names) {
      hashed_.push_back(!std::ranges::contains(format.added_columns, name));
    }
  }
  hashed_.resize(format.fields(), 1);  // LIBSVM has no names
}

RowHash RowHasher::Hash(const Example& example) const {
  const uint64_t id = example.id.empty() ? 0 : CategoryKey(0, example.id);
  uint64_t hash = id;
  for (const Feature& feature : example.features) {
    if (hashed_[feature.field] == 0) continue;
    // Adding zero turns -0 into 0.
    const uint64_t value = std::bit_cast<uint32_t>(feature.value + 0.0f);
    hash += Mix64(feature.key + (value << 32));
  }
  const uint64_t label =
      HashBytes64(example.label.data(), example.label.size());
  return {.values = hash,
          .labelled = HashWithLabel(hash, label),
          .label = label,
          .id = id,
          .has_id = !IsMissingValue(example.id),
          .weighted = example.weight > 0};
}

}  // namespace paramo
