#include "worker/step/dense_tensors.h"

#include <algorithm>
#include <numeric>
#include <vector>

#include "common/base/status.h"
#include "common/rules/rule_table.h"
#include "paramo/tensor_blocks.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

// 4 MiB in each push, because a worker may have no room for a whole tensor.
constexpr size_t kInitialFloatsMax = 256 * size_t{kTensorDimDefault};

// Row-wise rules, top-k and sign act on whole blocks.
bool DependsOnBlockWidth(const JobFile& file) {
  return FindRule(file.rule)->IsRowwise() ||
         (file.strategy == Strategy::kPs && file.compress.has_residuals);
}

// The servers draw each block separately, so their initial weights would depend
// on the number of shards. Blocks that exist stay as they are.
absl::Status PushInitialWeights(Cluster& cluster, const TableSpec& spec,
                                const TensorInfo& tensor) {
  // Other widths were chosen explicitly, or draw the default weights anyway.
  if (tensor.init == TensorInfo::Init::kZeros ||
      spec.dim == kTensorDimDefault || kTensorDimDefault % spec.dim != 0) {
    return absl::OkStatus();
  }
  const Result<Table> table = cluster.OpenTable(spec.name);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  for (size_t at = 0; at < tensor.elements(); at += kInitialFloatsMax) {
    const size_t count = std::min(kInitialFloatsMax, tensor.elements() - at);
    std::vector<uint64_t> keys((count + spec.dim - 1) / spec.dim);
    std::iota(keys.begin(), keys.end(), at / spec.dim);
    // A worker must be able to join while the servers have no room for pushes.
    const Result<RowBatch> stored = table->Read(keys);
    PARAMO_RETURN_IF_ERROR(FromClient(stored.status()));
    if (std::ranges::all_of(stored->counters, [](const RowCounters& block) {
          return block.count > 0;
        })) {
      continue;
    }
    std::vector<float> values =
        InitialWeightRange(tensor, spec.seed, kTensorDimDefault, at, count);
    values.resize(keys.size() * spec.dim);
    const PushPart part = PushPart(*table, keys, values).AsInitial();
    PARAMO_RETURN_IF_ERROR(FromClient(cluster.Push({&part, 1}).status()));
  }
  return absl::OkStatus();
}

}  // namespace

TableSpec TensorSpecOf(const JobFile& file, const TensorInfo& tensor,
                       size_t index) {
  TableSpec spec = file.SpecOf(tensor.name, index);
  spec.dim = file.derives_blocks ? kTensorDimAuto
                                 : static_cast<uint32_t>(file.table_block);
  spec.shape = tensor.shape;
  if (tensor.init == TensorInfo::Init::kXavier) {
    spec.initializer.kind = Initializer::Kind::kXavier;
    spec.initializer.fan_in = tensor.fan_in;
    spec.initializer.fan_out = tensor.fan_out;
  }
  return spec;
}

absl::StatusOr<std::vector<Tensor>> CreateModelTensors(
    Cluster& cluster, const JobFile& file,
    const std::vector<TensorInfo>& infos) {
  std::vector<Tensor> tensors;
  for (const TensorInfo& info : infos) {
    TableSpec spec = TensorSpecOf(file, info, tensors.size());
    if (file.derives_blocks && DependsOnBlockWidth(file) &&
        cluster.OpenTable(spec.name).status().code() == Code::kNotFound) {
      spec.dim = kTensorDimDefault;
    }
    const Result<Tensor> created = cluster.CreateTensor(spec);
    PARAMO_RETURN_IF_ERROR(FromClient(created.status()));
    tensors.push_back(*created);
  }
  if (!file.derives_blocks) return tensors;
  // Last, because a model that has rows and lacks a table counts as damaged.
  for (size_t t = 0; t < infos.size(); ++t) {
    PARAMO_RETURN_IF_ERROR(
        PushInitialWeights(cluster, tensors[t].info().spec, infos[t]));
  }
  return tensors;
}

}  // namespace paramo
