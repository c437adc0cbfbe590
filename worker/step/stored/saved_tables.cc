#include "worker/step/stored/saved_tables.h"

#include <algorithm>
#include <memory>
#include <numeric>
#include <span>
#include <utility>

#include "common/base/status.h"
#include "common/tensor_file/tensor_file.h"
#include "worker/data/phase_progress.h"
#include "worker/step/stored/weights_file.h"

namespace paramo {
namespace {

// Finds keys in a sorted list by their leading bits. Hashed keys then take
// about two cache misses, where a binary search takes many. Borrows the keys.
class SortedKeyIndex {
 public:
  static constexpr size_t kAbsent = SIZE_MAX;

  explicit SortedKeyIndex(std::span<const uint64_t> keys) : keys_(keys) {
    const uint64_t largest = keys.empty() ? 0 : keys.back();
    while (largest >> shift_ > keys.size() + 1) ++shift_;
    starts_.resize((largest >> shift_) + 3);  // the last range stays empty
    for (const uint64_t key : keys) ++starts_[RangeOf(key) + 1];
    std::partial_sum(starts_.begin(), starts_.end(), starts_.begin());
  }

  // Returns the place of each key, or kAbsent.
  std::vector<size_t> Find(std::span<const uint64_t> wanted) const {
    constexpr size_t kAhead = 16;
    std::vector<size_t> places(wanted.size());
    for (size_t i = 0; i < wanted.size(); ++i) {
      if (i + 2 * kAhead < wanted.size()) {
        __builtin_prefetch(&starts_[RangeOf(wanted[i + 2 * kAhead])]);
        __builtin_prefetch(keys_.data() + starts_[RangeOf(wanted[i + kAhead])]);
      }
      const size_t range = RangeOf(wanted[i]);
      const uint64_t* end = keys_.data() + starts_[range + 1];
      const uint64_t* found =
          std::lower_bound(keys_.data() + starts_[range], end, wanted[i]);
      places[i] =
          found != end && *found == wanted[i] ? found - keys_.data() : kAbsent;
    }
    return places;
  }

 private:
  size_t RangeOf(uint64_t key) const {
    return std::min<uint64_t>(key >> shift_, starts_.size() - 2);
  }

  std::span<const uint64_t> keys_;
  int shift_ = 0;
  std::vector<size_t> starts_;  // in keys_, by range
};

struct SavedTable {
  SparseTable table;  // with sorted keys
  std::vector<float> values;
  SortedKeyIndex index{std::span<const uint64_t>()};  // set by LoadSavedTables

  std::vector<float> Gather(std::vector<uint64_t> keys, uint64_t buckets,
                            const Threads& threads) const {
    constexpr size_t kPieceKeys = 4096;
    if (buckets > 0 && !table.dense) {
      for (uint64_t& key : keys) key %= buckets;
    }
    const size_t dim = table.dim;
    std::vector<float> rows(keys.size() * dim);
    threads.ForRanges(keys.size(), kPieceKeys, [&](size_t begin, size_t end) {
      float* out = &rows[begin * dim];
      for (const size_t row : index.Find({&keys[begin], end - begin})) {
        if (row != SortedKeyIndex::kAbsent) {
          for (size_t d = 0; d < dim; ++d) out[d] = values[row * dim + d];
        }
        out += dim;
      }
    });
    return rows;
  }
};

absl::Status Mismatch(const std::string& what) {
  return absl::InvalidArgumentError(
      what +
      " is missing or does not match the model; give the file that "
      "--save-weights wrote for the whole model");
}

template <typename T>
absl::Status ReadArray(const TensorFile& file, const ArrayHeader& array,
                       std::vector<T>& out) {
  PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file.Read(array));
  constexpr size_t kPieceValues = size_t{1} << 20;
  PhaseProgress progress("reading " + array.name, "values");
  out.clear();
  out.reserve(array.elements);
  do {
    const size_t at = out.size();
    out.resize(std::min<uint64_t>(at + kPieceValues, array.elements));
    PARAMO_RETURN_IF_ERROR(reader.Read(std::span(out).subspan(at)));
    PARAMO_RETURN_IF_ERROR(
        progress.Advance(out.size(), out.size() / (array.elements + 1.0)));
  } while (out.size() < array.elements);
  progress.Finish();
  return absl::OkStatus();
}

absl::Status Load(const TensorFile& file, SavedTable& saved) {
  SparseTable& table = saved.table;
  const ArrayHeader* keys = file.Find(table.name + "_keys");
  const ArrayHeader* values = file.Find(table.name + "_values");
  if (keys == nullptr || values == nullptr || !keys->is_integer() ||
      values->shape != std::vector<uint64_t>{keys->elements, table.dim} ||
      (table.dense && keys->elements != table.keys.size())) {
    return Mismatch("table " + table.name);
  }
  PARAMO_RETURN_IF_ERROR(ReadArray(file, *keys, table.keys));
  if (table.dense && table.keys.back() >= table.keys.size()) {
    return Mismatch("table " + table.name);
  }
  if (std::ranges::adjacent_find(table.keys, std::greater_equal()) !=
      table.keys.end()) {
    return absl::InvalidArgumentError(keys->name + " is not sorted");
  }
  return ReadArray(file, *values, saved.values);
}

absl::StatusOr<std::vector<SavedTable>> LoadAll(
    const TensorFile& file, const FeatureModelOptions& model) {
  const auto count = [&](const std::string& name) -> size_t {
    return file.Find(name) != nullptr;
  };
  size_t arrays = count(kSchemaArray) + count(kTrainingSummaryArray);
  std::vector<SavedTable> saved;
  for (SparseTable& table : model.Tables()) {
    arrays += 2 + count(table.name + "_slots") + count(table.name + "_steps") +
              count(table.name + "_last_use");
    saved.push_back({std::move(table), {}});
    PARAMO_RETURN_IF_ERROR(Load(file, saved.back()));
  }
  if (file.arrays().size() != arrays) return Mismatch("an array");
  return saved;
}

absl::StatusOr<std::string> ReadByteArray(const TensorFile& file,
                                          const ArrayHeader& array) {
  if (!array.is_integer()) return Mismatch("the " + array.name);
  PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file.Read(array));
  std::string bytes;
  for (std::vector<uint64_t> part; bytes.size() < array.elements;) {
    part.resize(std::min<uint64_t>(1 << 16, array.elements - bytes.size()));
    PARAMO_RETURN_IF_ERROR(reader.Read(std::span(part)));
    bytes.append(part.begin(), part.end());
  }
  return bytes;
}

}  // namespace

absl::StatusOr<std::optional<ModelSchema>> LoadSavedSchema(
    const std::string& file) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  const ArrayHeader* array = arrays.Find(kSchemaArray);
  if (array == nullptr) return std::nullopt;
  PARAMO_ASSIGN_OR_RETURN(const auto text, ReadByteArray(arrays, *array));
  PARAMO_ASSIGN_OR_RETURN(ModelSchema schema, DecodeSchema(text));
  return schema;
}

absl::StatusOr<TrainedRows> LoadSavedTables(const std::string& file,
                                            const ModelSchema& schema,
                                            const Threads& threads) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  // Shared by the two functions of the result.
  const auto saved = std::make_shared<std::vector<SavedTable>>();
  PARAMO_ASSIGN_OR_RETURN(*saved, LoadAll(arrays, schema.model));
  for (SavedTable& one : *saved) one.index = SortedKeyIndex(one.table.keys);
  TrainedRows rows;
  rows.fetch = [saved, threads, buckets = schema.buckets](
                   size_t table, const std::vector<uint64_t>& keys) {
    return (*saved)[table].Gather(keys, buckets, threads);
  };
  if (schema.buckets > 0) return rows;  // every bucket has a row
  rows.existing = [saved](const std::vector<uint64_t>& keys) {
    const SavedTable& weights = saved->front();
    std::vector<uint64_t> existing;
    for (const size_t row : weights.index.Find(keys)) {
      if (row == SortedKeyIndex::kAbsent) continue;
      existing.push_back(weights.table.keys[row]);
    }
    return existing;
  };
  return rows;
}

absl::StatusOr<std::string> LoadTrainingSummary(const std::string& file) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  const ArrayHeader* array = arrays.Find(kTrainingSummaryArray);
  if (array == nullptr) return "";
  return ReadByteArray(arrays, *array);
}

absl::StatusOr<std::vector<TableState>> LoadSavedState(
    const std::string& file, const FeatureModelOptions& model) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  PARAMO_ASSIGN_OR_RETURN(auto saved, LoadAll(arrays, model));
  std::vector<TableState> tables;
  for (auto& [table, values, index] : saved) {
    TableState& rows = tables.emplace_back();
    rows.keys = std::move(table.keys);
    rows.values = std::move(values);
    if (const ArrayHeader* slots = arrays.Find(table.name + "_slots")) {
      PARAMO_RETURN_IF_ERROR(ReadArray(arrays, *slots, rows.slots));
    }
    if (const ArrayHeader* steps = arrays.Find(table.name + "_steps")) {
      if (!steps->is_integer()) return Mismatch(steps->name);
      PARAMO_RETURN_IF_ERROR(ReadArray(arrays, *steps, rows.steps));
    }
    if (const ArrayHeader* times = arrays.Find(table.name + "_last_use")) {
      if (!times->is_integer()) return Mismatch(times->name);
      PARAMO_RETURN_IF_ERROR(ReadArray(arrays, *times, rows.last_uses));
      const auto fits = [](uint64_t time) { return time <= UINT32_MAX; };
      if (rows.last_uses.size() != rows.keys.size() ||
          !std::ranges::all_of(rows.last_uses, fits)) {
        return Mismatch(times->name);
      }
    }
  }
  return tables;
}

}  // namespace paramo
