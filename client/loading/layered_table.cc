#include "client/loading/layered_table.h"

#include <algorithm>
#include <cstring>
#include <deque>
#include <numeric>
#include <span>
#include <utility>

#include "client/loading/served_erasures.h"
#include "common/base/slice.h"
#include "common/base/status.h"

namespace paramo::serving {
namespace {

std::shared_ptr<const erasure::ErasedKeySet> GetErasedKeys(
    const LayeredTable& table) {
  return table.hidden == nullptr ? nullptr : table.hidden->Get();
}

// The rows of one level that are neither erased nor overridden by a later
// level.
class LevelRows final : public SearchSource {
 public:
  LevelRows(const LayeredTable& table, size_t level, const Continue& proceed)
      : table_(table), level_(level), proceed_(proceed) {}

  uint32_t dim() const override { return table_.dim; }
  uint64_t size() const override { return layer().rows(); }

  absl::Status VisitAll(Visitor visit) const override {
    return table_.ScanLayer(layer(), [&](auto keys, auto values) {
      visit(keys, values);
      return proceed_();
    });
  }

  absl::Status VisitKeys(std::span<const Key> keys,
                         Visitor visit) const override {
    const size_t batch = 1 + kScanBatchBytes / (dim() * sizeof(float));
    for (size_t first = 0; first < keys.size(); first += batch) {
      PARAMO_RETURN_IF_ERROR(VisitBatch(SliceUpTo(keys, first, batch), visit));
    }
    return absl::OkStatus();
  }

  bool Hides(Key key) const override {
    if (erased_ != nullptr && erased_->Contains(key)) return true;
    pending_.assign(1, 0);
    for (size_t i = level_ + 1; i < table_.levels.size(); ++i) {
      error_.Update(table_.levels[i].layer->Find(
          {&key, 1}, pending_, [](uint32_t, const uint8_t*) {}));
      if (pending_.empty()) return true;
    }
    return false;
  }

  // The first error of Hides.
  const absl::Status& error() const { return error_; }

 private:
  const Layer& layer() const { return *table_.levels[level_].layer; }

  absl::Status VisitBatch(std::span<const Key> keys, Visitor visit) const {
    std::vector<uint32_t> pending(keys.size());
    std::iota(pending.begin(), pending.end(), 0);
    std::vector<Key> stored;
    std::vector<float> values(keys.size() * dim());
    PARAMO_RETURN_IF_ERROR(
        layer().Find(keys, pending, [&](uint32_t index, const uint8_t* value) {
          if (value == nullptr) return;
          table_.codec->decode(value, dim(), &values[stored.size() * dim()]);
          stored.push_back(keys[index]);
        }));
    values.resize(stored.size() * dim());
    if (!stored.empty()) visit(stored, values);
    return proceed_();
  }

  const LayeredTable& table_;
  const size_t level_;
  const Continue& proceed_;
  const std::shared_ptr<const erasure::ErasedKeySet> erased_ =
      GetErasedKeys(table_);
  mutable std::vector<uint32_t> pending_;
  mutable absl::Status error_;
};

}  // namespace

absl::Status LayeredTable::Lookup(std::span<const Key> keys,
                                  std::vector<uint32_t> indexes, char* values,
                                  char* found) const {
  std::vector<uint8_t> narrow(codec->in_place ? 0 : codec->row_bytes(dim));
  const auto write = [&](uint32_t index, const uint8_t* value) {
    auto* row = reinterpret_cast<float*>(values + index * sizeof(float) * dim);
    found[index] = static_cast<char>(value != nullptr);
    if (value != nullptr) return codec->decode(value, dim, row);
    initializer.Fill(seed, keys[index], row, dim);
    if (codec->in_place) return;
    // A 16-bit or 8-bit table rounds its initial values.
    codec->encode(row, dim, /*seed=*/0, narrow.data());
    codec->decode(narrow.data(), dim, row);
  };
  if (const auto erased = GetErasedKeys(*this)) {
    const auto hidden = std::ranges::partition(indexes, [&](uint32_t index) {
      return !erased->Contains(keys[index]);
    });
    for (const uint32_t index : hidden) write(index, nullptr);
    indexes.erase(hidden.begin(), hidden.end());
  }
  for (size_t i = levels.size(); i-- > 0 && !indexes.empty();) {
    PARAMO_RETURN_IF_ERROR(levels[i].layer->Find(keys, indexes, write));
  }
  for (const uint32_t index : indexes) write(index, nullptr);
  return absl::OkStatus();
}

absl::StatusOr<std::vector<BestRows>> LayeredTable::Retrieve(
    const Retrieval& retrieval, bool approximate,
    const Continue& proceed) const {
  std::deque<LevelRows> sources;
  std::vector<SearchPart> parts(levels.size());
  for (size_t level = 0; level < levels.size(); ++level) {
    parts[level].rows = &sources.emplace_back(*this, level, proceed);
    LevelIndex* const index = levels[level].index.get();
    if (!approximate || index == nullptr) continue;
    parts[level].index = index->lists();
    parts[level].tuner = &index->tuner();
  }
  PARAMO_ASSIGN_OR_RETURN(Retrieved result, FindBest(retrieval, dim, parts));
  for (const LevelRows& source : sources) {
    PARAMO_RETURN_IF_ERROR(source.error());
  }
  if (approximate) meter->Record(result);
  return std::move(result.best);
}

absl::StatusOr<std::unique_ptr<ListIndex>> LayeredTable::BuildIndex(
    size_t level, Similarity similarity, const Continue& proceed) const {
  return ListIndex::Build(LevelRows(*this, level, proceed), similarity);
}

absl::Status LayeredTable::ScanLayer(
    const Layer& layer, absl::FunctionRef<absl::Status(std::span<const Key>,
                                                       std::span<const float>)>
                            visit) const {
  std::vector<float> wide;
  return layer.Scan([&](std::span<const Key> keys, const uint8_t* values) {
    if (!codec->in_place) wide.resize(keys.size() * dim);
    return visit(keys, {codec->Floats(reinterpret_cast<const float*>(values),
                                      dim, keys.size(), wide.data()),
                        keys.size() * dim});
  });
}

}  // namespace paramo::serving
