#include "worker/federated/flat_model.h"

#include <algorithm>
#include <map>
#include <numeric>
#include <span>

#include "absl/strings/escaping.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "common/federated/limits.h"
#include "common/model/dense_layers.h"
#include "common/tensor_file/tensor_writer.h"
#include "common/text/feature_key.h"
#include "worker/model/initial_weights.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/weights_file.h"

namespace paramo {
namespace {

// Stored federations have this text. A site that does not know the line quotes
// it in its error.
constexpr char kKeyVersion2Line[] =
    "# key_version 2, which needs Paramo 0.11.0 or later\n";
static_assert(kKeyVersion == 2, "give the new version a line in the layout");

std::vector<TensorInfo> FlatTensors(const JobFile& job) {
  if (job.dense()) return LayerTensors(job.layers);
  std::vector<TensorInfo> tensors;
  for (const SparseTable& table : job.feature_model.Tables()) {
    const size_t rows = table.dense ? table.keys.size() : job.federated.buckets;
    tensors.push_back({.name = table.name, .shape = {rows, table.dim}});
  }
  return tensors;
}

std::vector<float> StartValues(const JobFile& job, const TensorInfo& tensor,
                               size_t index) {
  const uint64_t seed = job.TensorSeed(index);
  if (job.dense()) return InitialWeights(tensor, seed, job.table_block);
  const SparseTable table = job.feature_model.Tables()[index];
  std::vector<float> values(tensor.elements());
  for (size_t row = 0; table.uniform > 0 && row < tensor.shape[0]; ++row) {
    UniformRow(table.uniform, seed, row, {&values[row * table.dim], table.dim});
  }
  return values;
}

}  // namespace

absl::StatusOr<FlatModel> FlatModel::Make(const JobFile& job) {
  FlatModel model;
  model.sparse = !job.dense();
  model.tensors = FlatTensors(job);
  const std::vector<std::string>& local = job.federated.local_tensors;
  std::map<std::pair<bool, std::string>, size_t> order;  // by (local, name)
  std::vector<std::string> names;
  size_t total = 0;
  for (const TensorInfo& tensor : model.tensors) {
    order[{std::count(local.begin(), local.end(), tensor.name) > 0,
           tensor.name}] = names.size();
    names.push_back(tensor.name);
    total += tensor.elements();
  }
  for (const std::string& name : local) {
    if (order.contains({true, name})) continue;
    return absl::InvalidArgumentError(
        absl::StrCat("local.tensors names `", name, "`, but the model has ",
                     absl::StrJoin(names, ", ")));
  }
  if (total > federated::kParametersMax) {
    return absl::InvalidArgumentError(absl::StrCat("the model has ", total,
                                                   " parameters; the limit is ",
                                                   federated::kParametersMax));
  }
  model.offsets.resize(order.size());
  for (const auto& [key, index] : order) {
    const TensorInfo& tensor = model.tensors[index];
    const std::vector<float> values = StartValues(job, tensor, index);
    model.offsets[index] = model.initial.size();
    model.initial.insert(model.initial.end(), values.begin(), values.end());
    if (key.first) continue;
    model.shared = model.initial.size();
    absl::StrAppend(&model.layout, tensor.name, " ",
                    absl::StrJoin(tensor.shape, "x"), "\n");
  }
  if (model.sparse) {
    // Keys depend on the columns' names, and DeepFM's inputs on their order.
    const ExampleFormat& format = job.example_format;
    absl::StrAppend(
        &model.layout, "# numeric ",
        absl::CEscape(absl::StrJoin(format.numeric, ",")), "\n# categorical ",
        absl::CEscape(absl::StrJoin(format.categorical, ",")), "\n# scaling ",
        format.scaling == Scaling::kLog ? "log" : "none", "\n");
    if (!format.multi_valued.empty()) {
      absl::StrAppend(&model.layout, "# multi_valued ",
                      absl::CEscape(absl::StrJoin(format.multi_valued, ",")),
                      "\n");
    }
    if (format.regression) model.layout += "# regression\n";
    // A site compares the whole layout, so none can join with other keys.
    if (format.key_version == 2) model.layout += kKeyVersion2Line;
    model.schema = SchemaOf(job);
  }
  return model;
}

int FlatModel::KeyVersionOf(const std::string& layout) {
  return absl::StrContains(layout, kKeyVersion2Line) ? 2 : 1;
}

absl::Status FlatModel::Save(const std::string& file,
                             const std::vector<float>& values) const {
  std::vector<OutputArray> arrays;
  std::vector<SparseTable> tables;
  std::vector<std::span<const float>> rows;
  for (size_t t = 0; t < tensors.size(); ++t) {
    const TensorInfo& tensor = tensors[t];
    if (offsets[t] >= values.size()) continue;
    rows.emplace_back(&values[offsets[t]], tensor.elements());
    if (sparse) {
      std::vector<uint64_t> keys(tensor.shape[0]);
      std::iota(keys.begin(), keys.end(), uint64_t{0});
      tables.push_back({tensor.name, tensor.shape[1], 0, std::move(keys)});
    } else {
      arrays.push_back(
          OutputArray::Of(tensor.name, "F32", tensor.shape, rows.back()));
    }
  }
  return sparse ? SaveRows(file, tables, rows, &schema)
                : WriteArrays(file, arrays);
}

}  // namespace paramo
