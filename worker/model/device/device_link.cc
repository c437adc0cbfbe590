#include <span>
#include <vector>

#include "worker/model/device/device_models.h"
#include "worker/model/device/key_index.h"
#include "worker/model/link.h"

namespace paramo {
namespace {

class DeviceLink final : public LinkModel {
 public:
  DeviceLink(const PackageGraph& graph, size_t dim, size_t negatives,
             uint64_t seed, DeviceGroup& devices)
      : LinkModel(graph, dim, negatives, seed), devices_(devices) {}

  double Gradients(const Batch& batch, const SparseStep& step, ConstRows rows,
                   MutableRows gradients) override {
    devices_.Reset();
    while (labels_.size() < batch.size * fanout()) {
      labels_.push_back(labels_.size() % fanout() == 0);
    }
    return devices_.Gradients(
        batch.size, gradients, /*listener=*/nullptr,
        [&](const DeviceSlice& slice) { return Compute(slice, step, rows); });
  }

 private:
  size_t fanout() const { return 1 + negatives_; }

  DeviceLosses Compute(const DeviceSlice& slice, const SparseStep& step,
                       ConstRows rows) const {
    Device& device = slice.device;
    std::vector<uint32_t> sources, targets;
    for (size_t e = slice.begin; e < slice.end; ++e) {
      const uint32_t* terms = &step.terms[e * (1 + fanout())];
      sources.push_back(terms[0]);
      targets.insert(targets.end(), terms + 1, terms + 1 + fanout());
    }
    KeyIndex index[] = {{device, sources}, {device, targets}};
    const std::vector<DeviceFloats> uploaded = devices_.Upload(device, rows);
    DeviceFloats gathered[2];
    for (const size_t t : {kSource, kTarget}) {
      gathered[t] = index[t].Gather(uploaded[t], dim_, dim_);
    }
    const size_t pairs = slice.size() * fanout();
    const kernel::Edges edges{.dim = dim_,
                              .fanout = fanout(),
                              .sources = gathered[kSource],
                              .targets = gathered[kTarget],
                              .scores = device.Allocate(pairs)};
    device.Launch(pairs, kernel::EdgeScores{edges});
    const auto labels = device.Upload(std::span(labels_).first(pairs));
    const DeviceFloats losses = device.Allocate(pairs);
    device.Launch(pairs,
                  kernel::ScoreLoss{slice.scale, labels, edges.scores, losses});
    device.Launch(slice.size() * dim_, kernel::EdgeGradients{edges});
    for (const size_t t : {kSource, kTarget}) {
      device.Launch(rows[t].size(), kernel::Zero{slice.gradients[t]});
      index[t].SumByKey(gathered[t], dim_, slice.gradients[t], dim_);
    }
    return {losses, pairs};
  }

  DeviceGroup& devices_;
  std::vector<int32_t> labels_;  // 1, 0, 0, ... for each edge
};

}  // namespace

std::unique_ptr<SparseModel> MakeDeviceLinkPrediction(const PackageGraph& graph,
                                                      size_t dim,
                                                      size_t negatives,
                                                      uint64_t seed,
                                                      DeviceGroup& devices) {
  return std::make_unique<DeviceLink>(graph, dim, negatives, seed, devices);
}

}  // namespace paramo
