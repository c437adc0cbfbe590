#include "worker/step/weights_file.h"

#include "common/base/check.h"
#include "common/tensor_file/tensor_writer.h"

namespace paramo {

absl::Status SaveWeights(const std::string& file, const Model& model,
                         ConstTensors weights) {
  const std::vector<TensorInfo>& tensors = model.tensors();
  PARAMO_CHECK(weights.size() == tensors.size());
  std::vector<OutputArray> arrays;
  for (size_t t = 0; t < tensors.size(); ++t) {
    arrays.push_back(
        OutputArray::Of(tensors[t].name, "F32", tensors[t].shape, weights[t]));
  }
  return WriteArrays(file, arrays);
}

absl::Status SaveRows(const std::string& file,
                      const std::vector<SparseTable>& tables, ConstRows rows,
                      const ModelSchema* schema) {
  std::vector<OutputArray> arrays;
  for (size_t t = 0; t < tables.size(); ++t) {
    const SparseTable& table = tables[t];
    const uint64_t count = table.keys.size();
    PARAMO_CHECK(rows[t].size() == count * table.dim);
    arrays.push_back(OutputArray::Of(table.name + "_keys", "U64", {count},
                                     absl::MakeConstSpan(table.keys)));
    arrays.push_back(OutputArray::Of(table.name + "_values", "F32",
                                     {count, table.dim}, rows[t]));
  }
  const std::string text = schema != nullptr ? EncodeSchema(*schema) : "";
  if (schema != nullptr) {
    arrays.push_back(OutputArray::Of(kSchemaArray, "U8", {text.size()},
                                     absl::MakeConstSpan(text)));
  }
  return WriteArrays(file, arrays);
}

}  // namespace paramo
