#include "worker/model/joined_model.h"

#include <span>
#include <utility>
#include <vector>

#include "absl/types/span.h"
#include "common/model/joined_rows.h"

namespace paramo {
namespace {

// Returns the buffers of the stored tables with the model's indices, in the
// joined layout of common/model/strided_rows.h.
template <typename Span>
std::vector<Span> ListModelBuffers(std::span<const Span> stored) {
  std::vector<Span> buffers = {stored[kWeightTable], stored[kBiasTable], {}};
  for (size_t t = kFirstLayerTable; t <= stored.size(); ++t) {
    buffers.push_back(stored[JoinedIndexOf(t)]);
  }
  return buffers;
}

class JoinedModel final : public SparseModel {
 public:
  explicit JoinedModel(std::unique_ptr<SparseModel> deepfm)
      : deepfm_(std::move(deepfm)), tables_(JoinTables(deepfm_->tables())) {}

  const std::vector<SparseTable>& tables() const override { return tables_; }

  void Prepare(const Batch& batch, SparseStep& step) const override {
    step.wrapped.resize(1);
    SparseStep& split = step.wrapped.front();
    deepfm_->Prepare(batch, split);
    step.parts.resize(tables_.size());
    for (size_t t = 0; t < split.parts.size(); ++t) {
      if (t != kEmbeddingTable) step.parts[JoinedIndexOf(t)] = split.parts[t];
    }
  }

  void Reorder(FindPlaces find_places, SparseStep& step) const override {
    SparseStep& split = step.wrapped.front();
    deepfm_->Reorder(
        [&](size_t table) { return find_places(JoinedIndexOf(table)); }, split);
    step.parts[kWeightTable] = split.parts[kWeightTable];
  }

  double Gradients(const Batch& batch, const SparseStep& step, ConstRows rows,
                   MutableRows gradients) override {
    return deepfm_->Gradients(batch, step.wrapped.front(),
                              ListModelBuffers(rows),
                              ListModelBuffers(gradients));
  }

  void SetKeyUses(absl::Span<const KeyUses> uses) override {
    deepfm_->SetKeyUses(uses);
  }

  absl::StatusOr<Evaluation> Evaluate(const TrainedRows& rows) override {
    return deepfm_->Evaluate(SplitTrainedRows(rows, deepfm_->tables()));
  }

  absl::StatusOr<HeldOutLoss> MeasureLoss(const TrainedRows& rows) override {
    return deepfm_->MeasureLoss(SplitTrainedRows(rows, deepfm_->tables()));
  }

  // The model reports only dense tables, whose gradients it writes in place.
  void SetGradientListener(GradientListener listener) override {
    deepfm_->SetGradientListener([notify = std::move(listener)](size_t table) {
      if (notify) notify(JoinedIndexOf(table));
    });
  }

 private:
  const std::unique_ptr<SparseModel> deepfm_;
  const std::vector<SparseTable> tables_;
};

}  // namespace

std::unique_ptr<SparseModel> MakeJoinedModel(
    std::unique_ptr<SparseModel> deepfm) {
  return std::make_unique<JoinedModel>(std::move(deepfm));
}

}  // namespace paramo
