#include "worker/step/saved_tables.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "common/base/status.h"
#include "common/tensor_file/tensor_file.h"
#include "worker/step/weights_file.h"

namespace paramo {
namespace {

struct SavedTable {
  SparseTable table;  // with sorted keys
  std::vector<float> values;

  std::vector<float> Gather(const std::vector<uint64_t>& keys,
                            uint64_t buckets) const {
    const size_t dim = table.dim;
    std::vector<float> rows(keys.size() * dim);
    for (size_t i = 0; i < keys.size(); ++i) {
      const uint64_t key =
          buckets == 0 || table.dense ? keys[i] : keys[i] % buckets;
      const size_t row =
          std::ranges::lower_bound(table.keys, key) - table.keys.begin();
      if (row < table.keys.size() && table.keys[row] == key) {
        std::copy_n(&values[row * dim], dim, &rows[i * dim]);
      }
    }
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

absl::StatusOr<std::optional<ModelSchema>> LoadSavedSchema(
    const std::string& file) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  const ArrayHeader* array = arrays.Find(kSchemaArray);
  if (array == nullptr) return std::nullopt;
  if (!array->is_integer()) return Mismatch("the schema");
  std::vector<uint64_t> bytes;
  PARAMO_RETURN_IF_ERROR(ReadArray(arrays, *array, bytes));
  PARAMO_ASSIGN_OR_RETURN(ModelSchema schema, DecodeSchema(std::string(
                                                  bytes.begin(), bytes.end())));
  return schema;
}

absl::StatusOr<TrainedRows> LoadSavedTables(const std::string& file,
                                            const ModelSchema& schema) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  // Shared by the two functions of the result.
  const auto saved = std::make_shared<std::vector<SavedTable>>();
  for (SparseTable& table : schema.model.Tables()) {
    saved->push_back({std::move(table), {}});
    PARAMO_RETURN_IF_ERROR(Load(arrays, saved->back()));
  }
  const size_t schemas = arrays.Find(kSchemaArray) != nullptr ? 1 : 0;
  if (arrays.arrays().size() != 2 * saved->size() + schemas) {
    return Mismatch("an array");
  }
  TrainedRows rows;
  rows.fetch = [saved, buckets = schema.buckets](
                   size_t table, const std::vector<uint64_t>& keys) {
    return (*saved)[table].Gather(keys, buckets);
  };
  if (schema.buckets > 0) return rows;  // every bucket has a row
  rows.existing = [saved](std::vector<uint64_t> keys) {
    std::erase_if(keys, [&](uint64_t key) {
      return !std::ranges::binary_search(saved->front().table.keys, key);
    });
    return keys;
  };
  return rows;
}

}  // namespace paramo
