#include <algorithm>
#include <optional>
#include <utility>
#include <span>

#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/stop_request.h"
#include "worker/job/loss_warning.h"
#include "worker/job/step_scale.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/step_rows.h"
#include "worker/step/step_work.h"
#include "worker/step/stored/cluster_model.h"
#include "worker/step/stored/job_claim.h"
#include "worker/step/stored/start_bias.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/row_layout.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/table_rows.h"
#include "worker/step/stored/weights_file.h"
#include "worker/step/two_rates.h"
#include "worker/step/uses/step_uses.h"

namespace paramo {
namespace {

class SparseWork final : public StepWork {
 public:
  explicit SparseWork(Workload& work)
      : work_(work),
        model_(*work.sparse),
        job_(work.job),
        count_(model_.tables().size()),
        sides_(kSidesMax,
               StepRows(model_.tables(), job_.threads, work.devices.get())) {
    if (scale_.SparesRareRows()) two_rates_.emplace(job_, model_.tables());
  }

  absl::Status Open(Cluster& cluster) override {
    cluster_ = &cluster;
    return tables_.Create(cluster, job_, model_.tables());
  }

  std::vector<Tensor> tensors() const override {
    return tables_.Tensors(count_);
  }
  void set_gradient_listener(std::function<void(size_t)> listener) override {
    model_.SetGradientListener([this, notify = std::move(listener)](size_t t) {
      // A gradient that still needs its factor is not final.
      if (notify && gradient_factor_ == 1) notify(tables_.Tensors(t).size());
    });
  }

  // A request of an earlier membership may still use the buffers of `uses_`.
  absl::Status Start(Job& job, const std::atomic<bool>& stop) override {
    PARAMO_RETURN_IF_ERROR(StoreStartBias(*cluster_, work_));
    if (uses_ == nullptr) {
      PARAMO_ASSIGN_OR_RETURN(uses_, StartUses(*cluster_, work_, job, stop));
    }
    return uses_ != nullptr ? uses_->Preload(job.rank()) : absl::OkStatus();
  }

  bool is_dense() const override { return false; }

  absl::Status Prepare(StepInput& input) const override {
    model_.Prepare(input.batch, input.keys);
    tables_.Announce(*cluster_, input.keys);
    // On the CPU, rows in the order of their first use save more cache misses
    // than their copy costs.
    const bool reorders = work_.devices != nullptr;
    input.SetPlans(tables_.Plan(reorders ? &model_ : nullptr, input.keys));
    return uses_ != nullptr ? uses_->Prepare(input) : absl::OkStatus();
  }

  std::vector<PullPart> PullParts(const StepInput& input, int side) override {
    const auto rows = sides_[side].FitPull(input);
    std::vector<PullPart> parts;
    for (size_t t = 0; t < count_; ++t) {
      tables_.AddPart(t, input.plans[t], rows[t], parts);
    }
    if (uses_) uses_->AddParts(input, side, parts);
    return parts;
  }

  double Gradients(const StepInput& input, uint64_t clock, int side) override {
    rate_factor_ = scale_.ComputeRateFactor(clock);
    tensor_rate_factor_ = scale_.ComputeTensorRateFactor(clock);
    gradient_factor_ = scale_.ComputeGradientFactor(input.batch);
    const ConstRows rows = sides_[side].TakePulled(input);
    const MutableRows gradients = sides_[side].FitGradients(input);
    if (uses_) model_.SetKeyUses(uses_->Collect(input, clock, side));
    const double loss =
        model_.Gradients(input.batch, input.keys, rows, gradients);
    ScaleGradients(gradient_factor_, gradients);
    if (two_rates_) {
      two_rates_->Split(input.keys, gradients, side);
    } else {
      sides_[side].CompletePush(input);
    }
    return loss;
  }

  std::vector<PushPart> PushParts(const StepInput& input, int side) override {
    // Even a gradient of zero would change moments, ages and counts.
    if (work_.files.mode == RunFiles::Mode::kRepeat) return {};
    const auto gradients = sides_[side].FitPush(input);
    std::vector<PushPart> parts;
    for (size_t t = 0; t < count_; ++t) {
      if (!HasOneRate(t)) continue;
      tables_.AddPart(t, input.plans[t], gradients[t], parts);
    }
    if (two_rates_) two_rates_->AddFrequentParts(tables_, side, parts);
    for (PushPart& part : parts) {
      part.WithLrScale(part.whole ? tensor_rate_factor_ : rate_factor_);
    }
    // A table's second part begins a new section, so these parts come last and
    // share one.
    if (two_rates_) two_rates_->AddRareParts(tables_, side, parts);
    return parts;
  }

  // After a failure, Conclude writes the remaining tags.
  void EndTraining() override {
    if (uses_) uses_->Flush(CheckStopRequest).IgnoreError();
  }

  absl::StatusOr<double> Evaluate() override { return EvaluateTables(tables_); }
  absl::StatusOr<double> EvaluateCopy(const std::string& prefix) override {
    JobFile renamed = job_;
    renamed.table_prefix = prefix;
    ClusterTables copy;
    PARAMO_RETURN_IF_ERROR(copy.Open(*cluster_, renamed, model_.tables()));
    return EvaluateTables(copy);
  }
  double held_out_loss() const override { return evaluation_.loss; }
  std::vector<std::pair<const char*, double>> figures() const override {
    return evaluation_.figures;
  }

  absl::Status Conclude() override {
    PARAMO_RETURN_IF_ERROR(
        CheckBetterThanConstant(job_, job_.sync, evaluation_));
    CompareWithStart(job_, job_.sync, work_.start_loss, evaluation_);
    if (!job_.classifier()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(
        const std::string summary,
        ComputeTrainingSummary(work_, tables_.rows().fetch, evaluation_,
                               SummaryKeys::kInRows));
    FaultPoint("worker.run.evaluated");
    return StoreFinalSummary(*cluster_, work_, uses_.get(), summary,
                             evaluation_);
  }

  absl::Status Save(const std::string& file) override {
    if (job_.classifier()) return SaveClassifier(file);
    const std::vector<SparseTable>& tables = model_.tables();
    std::vector<std::vector<float>> all(count_);
    for (size_t t = 0; t < count_; ++t) {
      PARAMO_ASSIGN_OR_RETURN(all[t], tables_.rows().fetch(t, tables[t].keys));
    }
    const std::vector<std::span<const float>> rows(all.begin(), all.end());
    return SaveRows(file, tables, rows);
  }

 private:
  absl::StatusOr<double> EvaluateTables(const ClusterTables& tables) {
    PARAMO_ASSIGN_OR_RETURN(evaluation_, model_.Evaluate(tables.rows()));
    if (job_.classifier()) {
      // The servers would accept the writes that follow even from a worker
      // whose job was replaced while it was paused.
      PARAMO_RETURN_IF_ERROR(CheckClaim(*cluster_, job_));
      LogInfo("evaluated%s", evaluation_.FormatFigures(" "));
      PARAMO_RETURN_IF_ERROR(
          PublishUnseen(*cluster_, job_.table_prefix, evaluation_.unseen));
    }
    return evaluation_.metric;
  }

  bool HasOneRate(size_t t) const {
    return !two_rates_ || model_.tables()[t].dense;
  }

  absl::Status SaveClassifier(const std::string& file) const {
    ModelState state;
    PARAMO_ASSIGN_OR_RETURN(state.schema,
                            FetchSchema(*cluster_, job_.table_prefix));
    for (size_t t = 0; t < count_; ++t) {
      SparseTable table = model_.tables()[t];
      if (!table.dense) {
        PARAMO_ASSIGN_OR_RETURN(table.keys, tables_.FetchKeys(t));
      }
      PARAMO_ASSIGN_OR_RETURN(
          state.tables.emplace_back(),
          FetchTableRows(*cluster_, job_.SpecOf(table.name, t).name, table.keys,
                         table.dense));
    }
    SplitModelState(job_.feature_model, state);
    PARAMO_ASSIGN_OR_RETURN(
        state.training_summary,
        FetchFinalSummary(*cluster_, job_, state.tables[kWeightTable]));
    PARAMO_RETURN_IF_ERROR(SaveModelState(file, job_.feature_model.Tables(),
                                          job_.rule, std::move(state)));
    return MarkModelSaved(*cluster_, job_);
  }

  const Workload& work_;
  SparseModel& model_;
  const JobFile& job_;
  const size_t count_;  // of tables
  StepScale scale_{job_, job_.sync, work_.train->examples()};
  double rate_factor_ = 1;     // of the latest call of Gradients
  double tensor_rate_factor_ = 1;  // likewise
  float gradient_factor_ = 1;  // likewise
  std::optional<TwoRates> two_rates_;
  Cluster* cluster_ = nullptr;
  ClusterTables tables_;
  std::unique_ptr<StepUses> uses_;  // with model.l2
  Evaluation evaluation_;           // the latest
  std::vector<StepRows> sides_;
};

}  // namespace

std::unique_ptr<StepWork> MakeSparseWork(Workload& work) {
  return std::make_unique<SparseWork>(work);
}

}  // namespace paramo
