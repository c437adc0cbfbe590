#include "worker/model/classifier.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/container/flat_hash_set.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/model/sparse_math.h"

namespace paramo {
namespace {

constexpr double kDivergedLoss = 2;  // guessing has a loss of ln 2 = 0.69
constexpr float kLargeValue = 20;

FeatureBatch ViewOf(const Batch& batch) {
  const SparseFeatures& sparse = batch.sparse;
  return {sparse.offsets, sparse.keys, sparse.values, sparse.fields,
          batch.labels};
}

class Classifier final : public SparseModel {
 public:
  Classifier(std::unique_ptr<FeatureModel> model, ClassifierData data)
      : model_(std::move(model)),
        data_(std::move(data)),
        tables_(model_->tables()) {}

  const std::vector<SparseTable>& tables() const override { return tables_; }

  absl::Status ListKeys() override {
    absl::flat_hash_set<uint64_t> distinct;
    for (const Dataset* data : {&data_.train, &data_.held_out}) {
      PARAMO_RETURN_IF_ERROR(ForEachBatch(*data, [&](const Batch& batch) {
        distinct.insert(batch.sparse.keys.begin(), batch.sparse.keys.end());
        return absl::OkStatus();
      }));
    }
    std::vector<uint64_t> keys(distinct.begin(), distinct.end());
    std::sort(keys.begin(), keys.end());
    for (SparseTable& table : tables_) {
      if (!table.dense) table.keys = keys;
    }
    return absl::OkStatus();
  }

  void Prepare(const Batch& batch, SparseStep& step) override {
    model_->Prepare(ViewOf(batch), step);
  }

  double Gradients(const Batch& batch, const SparseStep& step, ConstRows rows,
                   MutableRows gradients) override {
    const double loss = model_->Gradients(ViewOf(batch), step, rows, gradients);
    recent_loss_ += 0.1 * (loss - recent_loss_);
    if (!warned_ && !(recent_loss_ < kDivergedLoss)) {
      WarnOfScale(batch.sparse, loss);
    }
    return loss;
  }

  absl::StatusOr<double> HeldOutAuc(const RowSource& source) override {
    std::vector<std::pair<float, bool>> scored;
    scored.reserve(data_.held_out.examples());
    const auto score = [&](const Batch& batch) -> absl::Status {
      PARAMO_ASSIGN_OR_RETURN(const auto scores,
                              ComputeScores(*model_, batch, source));
      for (size_t e = 0; e < batch.size; ++e) {
        scored.emplace_back(scores[e], batch.labels[e] != 0);
      }
      return absl::OkStatus();
    };
    PARAMO_RETURN_IF_ERROR(ForEachBatch(data_.held_out, score));
    return Auc(scored);
  }

  void SetGradientListener(GradientListener listener) override {
    model_->SetGradientListener(std::move(listener));
  }

 private:
  void WarnOfScale(const SparseFeatures& sparse, double loss) {
    const auto largest = std::ranges::max_element(
        sparse.values, {}, [](float x) { return std::abs(x); });
    if (largest == sparse.values.end() || std::abs(*largest) < kLargeValue) {
      return;
    }
    const size_t at = largest - sparse.values.begin();
    warned_ = true;
    LogWarning(
        "training diverges (loss %.3g), and feature %s has values as large as "
        "%g; scale the features with `scaling: standard` under `data`, or "
        "lower optimizer.lr",
        loss,
        sparse.fields[at] < data_.field_names.size()
            ? data_.field_names[sparse.fields[at]]
            : absl::StrCat(sparse.keys[at]),
        *largest);
  }

  const std::unique_ptr<FeatureModel> model_;
  const ClassifierData data_;
  std::vector<SparseTable> tables_;
  double recent_loss_ = 0;  // moving average over about ten steps
  bool warned_ = false;
};

}  // namespace

std::unique_ptr<SparseModel> MakeClassifier(std::unique_ptr<FeatureModel> model,
                                            ClassifierData data) {
  return std::make_unique<Classifier>(std::move(model), std::move(data));
}

absl::StatusOr<std::vector<float>> ComputeScores(FeatureModel& model,
                                                 const Batch& batch,
                                                 const RowSource& source) {
  SparseStep step;
  model.Prepare(ViewOf(batch), step);
  std::vector<std::vector<float>> values(step.parts.size());
  for (size_t t = 0; t < values.size(); ++t) {
    PARAMO_ASSIGN_OR_RETURN(values[t], source(t, step.parts[t].keys));
  }
  const std::vector<absl::Span<const float>> rows(values.begin(), values.end());
  std::vector<float> scores(batch.size);
  model.Scores(ViewOf(batch), step, rows, absl::MakeSpan(scores));
  if (std::ranges::any_of(scores, [](float x) { return std::isnan(x); })) {
    return absl::OutOfRangeError(
        "the model's output is not a number; set data.scaling or lower "
        "optimizer.lr");
  }
  return scores;
}

}  // namespace paramo
