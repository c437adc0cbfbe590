#include "worker/model/classifier.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/types/span.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/model/scorer.h"
#include "common/text/unicode.h"
#include "worker/data/phase_progress.h"
#include "worker/model/metrics.h"
#include "worker/model/penalty.h"

namespace paramo {
namespace {

constexpr double kDivergedLoss = 2;  // guessing has a loss of ln 2 = 0.69
constexpr float kLargeValue = 20;

class Classifier final : public SparseModel {
 public:
  Classifier(std::unique_ptr<FeatureModel> model, ClassifierData data)
      : model_(std::move(model)),
        data_(std::move(data)),
        tables_(model_->tables()) {}

  const std::vector<SparseTable>& tables() const override { return tables_; }

  void Prepare(const Batch& batch, SparseStep& step) const override {
    model_->Prepare(FeatureBatchOf(batch), step);
  }

  void Reorder(FindPlaces find_places, SparseStep& step) const override {
    const bool has_embeddings = tables_.size() > kEmbeddingTable;
    const auto places =
        find_places(has_embeddings ? kEmbeddingTable : kWeightTable);
    std::vector<uint64_t>& keys = step.parts[kWeightTable].keys;
    MoveToPlaces(places, keys);
    if (has_embeddings) step.parts[kEmbeddingTable].keys = keys;
    for (uint32_t& term : step.terms) term = places[term];
  }

  double Gradients(const Batch& batch, const SparseStep& step, ConstRows rows,
                   MutableRows gradients) override {
    taper_factor_ = taper_ ? taper_->ComputeFactor(batch) : 1;
    double loss = model_->Gradients(ViewOf(batch), step, rows, gradients);
    if (data_.l2 > 0) {
      AddPenalty(data_, tables_, batch, step, std::exchange(uses_, {}), rows,
                 gradients);
    }
    if (taper_ && taper_factor_ < 1) {
      taper_->Apply(taper_factor_, tables_, batch, step, gradients);
    }
    const double weight =
        batch.weights.empty()
            ? 1
            : std::accumulate(batch.weights.begin(), batch.weights.end(), 0.0) /
                  batch.size;
    if (weight > 0) recent_loss_ += 0.1 * (loss / weight - recent_loss_);
    if (data_.format.regression) loss *= 2 * std::pow(label().deviation, 2);
    if (!warned_ && !(recent_loss_ < kDivergedLoss)) {
      WarnOfScale(batch.sparse, loss);
    }
    return loss;
  }

  void SetKeyUses(absl::Span<const KeyUses> uses) override { uses_ = uses; }

  absl::StatusOr<Evaluation> Evaluate(const TrainedRows& rows) override {
    bool all_zero = data_.held_out.examples() > 0;
    const auto fetch = [&](size_t table, const std::vector<uint64_t>& keys) {
      auto values = rows.fetch(table, keys);
      if (table == kWeightTable && values.ok()) {
        all_zero &=
            std::ranges::all_of(*values, [](float x) { return x == 0; });
      }
      return values;
    };
    ExampleScorer scorer(*model_, {fetch, rows.existing}, data_.format,
                         label());
    PARAMO_ASSIGN_OR_RETURN(Evaluation result, ScoreHeldOut(scorer));
    result.unseen = scorer.unseen().Shares();
    if (all_zero && std::ranges::min(result.unseen) < 1 &&
        !std::exchange(warned_of_zeros_, true)) {
      LogWarning(
          "all weights that the held-out data uses are zero; check "
          "optimizer.l1 and data.weight");
    }
    if (!std::exchange(evaluated_, true)) {
      ReportUnseen(scorer.unseen());
      ReportGroups(result);
    }
    return result;
  }

  absl::StatusOr<HeldOutLoss> MeasureLoss(const TrainedRows& rows) override {
    ExampleScorer scorer(*model_, rows, data_.format, label());
    const absl::StatusOr<Evaluation> result = ScoreHeldOut(scorer);
    if (absl::IsOutOfRange(result.status())) return HeldOutLoss();
    PARAMO_RETURN_IF_ERROR(result.status());
    return result->loss_in_parts;
  }

  // With a penalty or a taper, no gradient is final before Gradients returns.
  void SetGradientListener(GradientListener listener) override {
    if (data_.l2 > 0) return;
    model_->SetGradientListener([this, notify = std::move(listener)](size_t t) {
      if (notify && taper_factor_ == 1) notify(t);
    });
  }

 private:
  Standardizer label() const {
    return data_.format.regression ? data_.scaler->label() : Standardizer();
  }

  // A regression learns the standardized label, so that the learning rate does
  // not depend on its unit. The view is valid until the next call.
  FeatureBatch ViewOf(const Batch& batch) {
    FeatureBatch view = FeatureBatchOf(batch);
    targets_ = batch.targets;
    const Standardizer standardizer = label();
    for (float& target : targets_) target = standardizer.Apply(target);
    view.targets = targets_;
    return view;
  }

  absl::StatusOr<Evaluation> ScoreHeldOut(ExampleScorer& scorer) const {
    Metrics metrics(data_.format.regression, data_.cache_dir);
    PhaseProgress progress("evaluating", "examples");
    uint64_t done = 0;
    const auto score = [&](const Batch& batch) -> absl::Status {
      PARAMO_ASSIGN_OR_RETURN(const auto outputs, scorer.Score(batch));
      metrics.Add(batch, outputs);
      done += batch.size;
      return progress.Advance(done, 1.0 * done / data_.held_out.examples());
    };
    PARAMO_RETURN_IF_ERROR(ForEachBatch(data_.held_out, score));
    progress.Finish();
    Evaluation result = metrics.Finish(data_.mean_label);
    PARAMO_RETURN_IF_ERROR(metrics.status());
    return result;
  }

  void ReportGroups(const Evaluation& result) const {
    if (data_.format.group.empty()) return;
    const std::string counts =
        absl::StrCat("data.auc_group: ", result.ranked_groups, " of the ",
                     result.groups, " held-out groups in column ",
                     Quoted(data_.format.group), " have both classes");
    if (result.ranked_groups > 0) {
      LogInfo("%s", counts);
    } else {
      LogWarning(
          "%s, so this run has no grouped AUC; name a column whose groups have "
          "several rows, or give a data.test_file with whole groups",
          counts);
    }
  }

  void ReportUnseen(const UnseenValues& unseen) const {
    LogInfo("held-out values that training never saw: %s", unseen.Describe());
    if (!data_.test_file) return;
    for (const std::string& warning : unseen.Warnings(/*expected=*/{})) {
      LogWarning("data.test_file: %s", warning);
    }
  }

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
        "%g; %s, or lower optimizer.lr",
        loss,
        sparse.fields[at] < data_.format.numeric.size()
            ? data_.format.numeric[sparse.fields[at]]
            : absl::StrCat(sparse.keys[at]),
        *largest,
        data_.format.scaling == Scaling::kStandard
            ? "check its unit and its outliers"
            : "scale the features with `scaling: standard` under `data`");
  }

  const std::unique_ptr<FeatureModel> model_;
  const ClassifierData data_;
  const std::vector<SparseTable> tables_;
  std::optional<Taper> taper_ = data_.taper;
  float taper_factor_ = 1;  // of the latest call of Gradients
  double recent_loss_ = 0;  // moving average over about ten steps
  bool warned_ = false;
  bool warned_of_zeros_ = false;
  bool evaluated_ = false;
  std::vector<float> targets_;
  std::span<const KeyUses> uses_;  // for the next Gradients
};

}  // namespace

std::unique_ptr<SparseModel> MakeClassifier(std::unique_ptr<FeatureModel> model,
                                            ClassifierData data) {
  return std::make_unique<Classifier>(std::move(model), std::move(data));
}

}  // namespace paramo
