// The built-in models on GPUs. Parameters, batches and results are in host
// memory, as with the CPU models, and agree with those up to rounding.
//
// Each model borrows `devices`. After a device error, losses are NaN and other
// results are zero or empty, so callers must check DeviceGroup::status().
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <vector>

#include "common/model/feature_model.h"
#include "worker/compute/device_group.h"
#include "worker/model/model.h"
#include "worker/model/sparse_model.h"

namespace paramo {

std::unique_ptr<Model> MakeDeviceMlp(const std::vector<size_t>& layers,
                                     DeviceGroup& devices);

std::unique_ptr<FeatureModel> MakeDeviceFeatureModel(
    const FeatureModelOptions& options, DeviceGroup& devices);

// Negative sampling and the held-out metric stay on the CPU.
std::unique_ptr<SparseModel> MakeDeviceLinkPrediction(const PackageGraph& graph,
                                                      size_t dim,
                                                      size_t negatives,
                                                      uint64_t seed,
                                                      DeviceGroup& devices);

}  // namespace paramo
