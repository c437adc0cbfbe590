// The only part of the feature models that needs OpenBLAS; see CMakeLists.txt.
#include "common/model/compute.h"
#include "common/model/feature_model.h"

namespace paramo {

std::unique_ptr<FeatureModel> MakeFeatureModel(
    const FeatureModelOptions& options, const Threads& threads) {
  return MakeFeatureModel(
      options, threads,
      options.kind->has_layers ? MakeCpuCompute(threads) : nullptr);
}

}  // namespace paramo
