#include "worker/parallel/layout.h"

#include "absl/strings/str_format.h"

namespace paramo {
namespace {

IndexRange LayersOfStage(const JobFile& job, size_t stage) {
  std::vector<size_t> split = job.parallel.split;
  if (split.empty()) split = SplitByCost(job.layers, job.parallel.parts);
  IndexRange range;
  for (size_t i = 0; i <= stage; ++i) range = {range.end, range.end + split[i]};
  return range;
}

}  // namespace

PartLayout::PartLayout(const JobFile& job, size_t rank)
    : replica(rank / job.parallel.parts),
      part(rank % job.parallel.parts),
      layers{0, job.layers.size() - 1} {
  const bool sliced = job.strategy == Strategy::kTensor;
  if (!sliced) {
    stage = part;
    layers = LayersOfStage(job, stage);
  }
  for (size_t layer = layers.begin; layer < layers.end; ++layer) {
    const size_t in = job.layers[layer];
    const size_t out = job.layers[layer + 1];
    TensorSlice weights = {2 * layer, out, {0, in}, {0, out}};
    TensorSlice bias = {2 * layer + 1, out, {0, 1}, {0, out}};
    if (sliced && IsColumnParallel(layer, layers.end)) {
      weights.columns = IndexRange::Piece(out, part, job.parallel.parts);
      bias.columns = weights.columns;
    } else if (sliced) {
      weights.rows = IndexRange::Piece(in, part, job.parallel.parts);
      if (part > 0) bias.rows = {};  // the sum must include the bias once
    }
    slices.insert(slices.end(), {weights, bias});
  }
}

std::string PartLayout::ToString() const {
  size_t parameters = 0;
  for (const TensorSlice& slice : slices) parameters += slice.size();
  return absl::StrFormat(
      "part %d of copy %d (%d parameters of layers %d to %d)", part, replica,
      parameters, layers.begin, layers.end - 1);
}

}  // namespace paramo
