#include "worker/data/dataset.h"

#include <algorithm>
#include <numeric>

#include "absl/types/span.h"
#include "common/base/status.h"

namespace paramo {

absl::Status Dataset::Fill(Batch& batch) const {
  batch.features.resize(batch.size * features());
  batch.labels.resize(batch.size);
  const std::vector<uint32_t> indices(batch.indices.begin(),
                                      batch.indices.end());
  return Read(indices, absl::MakeSpan(batch.features),
              absl::MakeSpan(batch.labels));
}

absl::Status ForEachBatch(
    const Dataset& data,
    const std::function<absl::Status(const Batch&)>& visit) {
  Batch batch;
  for (size_t begin = 0; begin < data.examples(); begin += batch.size) {
    batch.size = std::min(kScanExamples, data.examples() - begin);
    batch.indices.resize(batch.size);
    std::iota(batch.indices.begin(), batch.indices.end(), begin);
    PARAMO_RETURN_IF_ERROR(data.Fill(batch));
    PARAMO_RETURN_IF_ERROR(visit(batch));
  }
  return absl::OkStatus();
}

}  // namespace paramo
