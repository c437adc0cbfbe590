#include <array>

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

  // step.terms holds the ticket of the uploads.
  void Prepare(const Batch& batch, SparseStep& step) override {
    step.terms.assign(1, IndexRows(batch));
    step.parts.resize(2);
    for (const size_t table : {kSource, kTarget}) {
      indexes_[0][table].FetchDistinct(rows_[table]);
      step.parts[table].rows.assign(rows_[table].begin(), rows_[table].end());
    }
    SetKeys(step);
  }

  double Gradients(const Batch& batch, const SparseStep& step, ConstRows rows,
                   MutableRows gradients) override {
    if (!devices_.Redeem(step.terms[0])) IndexRows(batch);
    while (labels_.size() < batch.size * fanout()) {
      labels_.push_back(labels_.size() % fanout() == 0);
    }
    return devices_.Gradients(
        batch.size, gradients, /*listener=*/nullptr,
        [&](const DeviceSlice& slice) { Compute(slice, rows); });
  }

 private:
  size_t fanout() const { return 1 + negatives_; }

  uint32_t IndexRows(const Batch& batch) {
    Sample(batch, rows_[kSource], rows_[kTarget]);
    const uint32_t ticket = devices_.Reset();
    indexes_.clear();
    for (size_t d = 0; d < devices_.size(); ++d) {
      indexes_.push_back({KeyIndex(devices_.device(d), rows_[kSource]),
                          KeyIndex(devices_.device(d), rows_[kTarget])});
    }
    return ticket;
  }

  void Compute(const DeviceSlice& slice, ConstRows rows) const {
    Device& device = slice.device;
    const std::array<KeyIndex, 2>& index = indexes_[slice.index];
    const KeyIndex::Range ranges[] = {
        {slice.begin, slice.end},
        {slice.begin * fanout(), slice.end * fanout()}};
    DeviceFloats gathered[2];
    for (const size_t t : {kSource, kTarget}) {
      gathered[t] = index[t].Gather(rows[t], dim_, ranges[t]);
    }
    const size_t pairs = slice.size() * fanout();
    const kernel::Edges edges{
        .dim = dim_,
        .fanout = fanout(),
        .sources = gathered[kSource] + ranges[kSource].begin * dim_,
        .targets = gathered[kTarget] + ranges[kTarget].begin * dim_,
        .scores = device.Allocate(pairs)};
    device.Launch(pairs, kernel::EdgeScores{edges});
    const auto labels = device.Upload(absl::MakeSpan(labels_).first(pairs));
    const DeviceFloats losses = device.Allocate(pairs);
    device.Launch(pairs,
                  kernel::ScoreLoss{slice.scale, labels, edges.scores, losses});
    slice.add_losses(losses, pairs);
    device.Launch(slice.size() * dim_, kernel::EdgeGradients{edges});
    for (const size_t t : {kSource, kTarget}) {
      index[t].SumByKey(gathered[t], dim_, ranges[t], rows[t].size() / dim_,
                        slice.gradients[t]);
      slice.done(t);
    }
  }

  DeviceGroup& devices_;
  std::vector<uint64_t> rows_[2];                 // scratch, by table
  std::vector<int32_t> labels_;                   // 1, 0, 0, ... for each edge
  std::vector<std::array<KeyIndex, 2>> indexes_;  // by device and table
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
