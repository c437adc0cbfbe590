#include "worker/model/joined_model.h"

#include <utility>
#include <vector>

#include "common/model/joined_rows.h"

namespace paramo {
namespace {

// Returns the buffers of the model's tables, given those of the stored tables.
template <typename Span>
std::vector<Span> ListSplitBuffers(absl::Span<const Span> stored, Span weights,
                                   Span embeddings) {
  std::vector<Span> buffers = {weights, stored[kBiasTable], embeddings};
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

  double Gradients(const Batch& batch, const SparseStep& step, ConstRows rows,
                   MutableRows gradients) override {
    SplitRows(rows[kWeightTable], deepfm_->tables()[kEmbeddingTable].dim,
              weights_, embeddings_);
    weight_gradients_.resize(weights_.size());
    embedding_gradients_.resize(embeddings_.size());
    const double loss = deepfm_->Gradients(
        batch, step.wrapped.front(),
        ListSplitBuffers(rows, absl::MakeConstSpan(weights_),
                         absl::MakeConstSpan(embeddings_)),
        ListSplitBuffers(gradients, absl::MakeSpan(weight_gradients_),
                         absl::MakeSpan(embedding_gradients_)));
    JoinRows(weight_gradients_, embedding_gradients_, gradients[kWeightTable]);
    return loss;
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
  // Of the keys of the latest step.
  std::vector<float> weights_;
  std::vector<float> embeddings_;
  std::vector<float> weight_gradients_;
  std::vector<float> embedding_gradients_;
};

}  // namespace

std::unique_ptr<SparseModel> MakeJoinedModel(
    std::unique_ptr<SparseModel> deepfm) {
  return std::make_unique<JoinedModel>(std::move(deepfm));
}

}  // namespace paramo
