#include "worker/step/saved_tables.h"

#include <algorithm>
#include <utility>

#include "common/base/status.h"
#include "common/tensor_file/tensor_file.h"
#include "worker/model/initial_weights.h"

namespace paramo {
namespace {

struct SavedTable {
  SparseTable table;  // with sorted keys
  uint64_t seed = 0;
  std::vector<float> values;

  std::vector<float> Gather(const std::vector<uint64_t>& keys) const {
    const size_t dim = table.dim;
    std::vector<float> rows(keys.size() * dim);
    for (size_t i = 0; i < keys.size(); ++i) {
      const size_t row =
          std::ranges::lower_bound(table.keys, keys[i]) - table.keys.begin();
      if (row < table.keys.size() && table.keys[row] == keys[i]) {
        std::copy_n(&values[row * dim], dim, &rows[i * dim]);
      } else if (table.uniform > 0) {
        UniformRow(table.uniform, seed, keys[i], {&rows[i * dim], dim});
      }
    }
    return rows;
  }
};

absl::Status Mismatch(const std::string& what) {
  return absl::InvalidArgumentError(
      what +
      " does not match the model; give the file that --save-weights "
      "wrote for this job file");
}

template <typename T>
absl::Status ReadArray(const TensorFile& file, const ArrayHeader& array,
                       std::vector<T>& out) {
  PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file.Read(array));
  out.resize(array.elements);
  return reader.Read(absl::MakeSpan(out));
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
  if (!std::ranges::is_sorted(table.keys)) {
    return absl::InvalidArgumentError(keys->name + " is not sorted");
  }
  return ReadArray(file, *values, saved.values);
}

}  // namespace

absl::StatusOr<RowSource> LoadSavedTables(
    const std::string& file, const JobFile& job,
    const std::vector<SparseTable>& tables) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  if (arrays.arrays().size() != 2 * tables.size()) {
    return Mismatch("the number of arrays");
  }
  std::vector<SavedTable> saved;
  for (size_t t = 0; t < tables.size(); ++t) {
    saved.push_back({tables[t], job.TensorSeed(t), {}});
    PARAMO_RETURN_IF_ERROR(Load(arrays, saved.back()));
  }
  return RowSource([saved = std::move(saved)](
                       size_t table, const std::vector<uint64_t>& keys) {
    return saved[table].Gather(keys);
  });
}

}  // namespace paramo
