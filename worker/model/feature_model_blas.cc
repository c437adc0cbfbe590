// The only part of the feature models that needs OpenBLAS; see CMakeLists.txt.
#include "worker/compute/compute.h"
#include "worker/model/feature_model.h"

namespace paramo {

std::unique_ptr<FeatureModel> MakeFeatureModel(
    const FeatureModelOptions& options, const Threads& threads) {
  return MakeFeatureModel(options, threads,
                          options.dim > 0 ? MakeCpuCompute(threads) : nullptr);
}

}  // namespace paramo
