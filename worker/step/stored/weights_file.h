// Saves a model's parameters as .npz or safetensors (docs/formats/model.md).
#pragma once

#include <string>
#include <vector>

#include "absl/status/status.h"
#include "common/model/model_schema.h"
#include "worker/model/model.h"
#include "worker/model/sparse_model.h"
#include "worker/step/stored/model_state.h"

namespace paramo {

inline constexpr char kSchemaArray[] = "schema";
inline constexpr char kTrainingSummaryArray[] = "history";

// Writes one array per tensor, under the tensor's name and in its shape:
// numpy.load("FILE.npz")["w0"].
// Errors: those of the file system, with the file's name.
absl::Status SaveWeights(const std::string& file, const Model& model,
                         ConstTensors weights);

// The same for a sparse model: two arrays per table, NAME_keys u64 [n] and
// NAME_values f32 [n, dim], and the schema if there is one.
// Shapes: rows[t] [tables[t].keys.size(), dim].
absl::Status SaveRows(const std::string& file,
                      const std::vector<SparseTable>& tables, ConstRows rows,
                      const ModelSchema* schema = nullptr);

// Also writes the summary and the state of `rule`, if there is a schema.
absl::Status SaveModelState(const std::string& file,
                            const std::vector<SparseTable>& tables,
                            const std::string& rule, ModelState state);

}  // namespace paramo
