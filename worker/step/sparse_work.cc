#include <utility>

#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/step_work.h"
#include "worker/step/stored/cluster_model.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/table_rows.h"
#include "worker/step/stored/weights_file.h"

namespace paramo {
namespace {

// Buffers and parts of one side.
struct Side {
  SparseStep step;
  std::vector<std::vector<float>> rows;       // by table
  std::vector<std::vector<float>> gradients;  // by table
  std::vector<PullPart> pull_parts;
  std::vector<PushPart> push_parts;
};

class SparseWork final : public StepWork {
 public:
  explicit SparseWork(Workload& work)
      : work_(work),
        model_(*work.sparse),
        job_(work.job),
        count_(model_.tables().size()) {
    for (Side& side : sides_) {
      side.rows.resize(count_);
      side.gradients.resize(count_);
    }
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
      if (notify) notify(tables_.Tensors(t).size());
    });
  }

  bool pulls_ahead() const override { return false; }

  void Prepare(const Batch& batch, int side) override {
    Side& s = sides_[side];
    model_.Prepare(batch, s.step);
    // This warms the backups, and asks the servers whether rows are evicted.
    if (!std::exchange(announced_, false)) tables_.Announce(*cluster_, s.step);
    s.pull_parts.clear();
    s.push_parts.clear();
    for (size_t t = 0; t < count_; ++t) {
      const std::span<const uint64_t> keys(s.step.parts[t].keys);
      const size_t floats = keys.size() * model_.tables()[t].dim;
      s.rows[t].resize(floats);
      s.gradients[t].resize(floats);
      if (keys.empty()) continue;
      s.pull_parts.push_back(tables_.MakePart<PullPart>(t, keys, s.rows[t]));
      s.push_parts.push_back(
          tables_.MakePart<PushPart>(t, keys, s.gradients[t]));
    }
  }
  bool announces() const override { return cluster_->AnnouncingHelps(); }
  void Announce(const Batch& next) override {
    model_.Prepare(next, next_step_);
    tables_.Announce(*cluster_, next_step_);
    announced_ = true;
  }
  const std::vector<PullPart>& PullParts(int side) override {
    return sides_[side].pull_parts;
  }
  double Gradients(const Batch& batch, uint64_t, int side) override {
    Side& s = sides_[side];
    const std::vector<absl::Span<const float>> rows(s.rows.begin(),
                                                    s.rows.end());
    std::vector<absl::Span<float>> gradients;
    for (auto& gradient : s.gradients) {
      gradients.push_back(absl::MakeSpan(gradient));
    }
    return model_.Gradients(batch, s.step, rows, gradients);
  }
  const std::vector<PushPart>& PushParts(int side) override {
    return sides_[side].push_parts;
  }

  absl::StatusOr<double> Evaluate() override {
    PARAMO_ASSIGN_OR_RETURN(evaluation_, model_.Evaluate(tables_.rows()));
    if (job_.classifier()) {
      LogInfo("evaluated%s", evaluation_.FormatFigures(" "));
      PARAMO_RETURN_IF_ERROR(
          PublishUnseen(*cluster_, job_.table_prefix, evaluation_.unseen));
    }
    return evaluation_.metric;
  }
  double held_out_loss() const override { return evaluation_.loss; }

  absl::Status Conclude() override {
    if (!job_.classifier()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(
        const std::string history,
        ComputeHistory(work_, tables_.rows().fetch, evaluation_));
    return StoreFinalHistory(*cluster_, job_, history);
  }

  absl::Status Save(const std::string& file) override {
    if (job_.classifier()) return SaveClassifier(file);
    const std::vector<SparseTable>& tables = model_.tables();
    std::vector<std::vector<float>> all(count_);
    for (size_t t = 0; t < count_; ++t) {
      PARAMO_ASSIGN_OR_RETURN(all[t], tables_.rows().fetch(t, tables[t].keys));
    }
    const std::vector<absl::Span<const float>> rows(all.begin(), all.end());
    return SaveRows(file, tables, rows);
  }

 private:
  absl::Status SaveClassifier(const std::string& file) const {
    ModelState state;
    PARAMO_ASSIGN_OR_RETURN(state.schema,
                            FetchSchema(*cluster_, job_.table_prefix));
    PARAMO_ASSIGN_OR_RETURN(state.history, FetchFinalHistory(*cluster_, job_));
    for (size_t t = 0; t < count_; ++t) {
      SparseTable table = model_.tables()[t];
      if (!table.dense) {
        PARAMO_ASSIGN_OR_RETURN(table.keys, tables_.FetchKeys(t));
      }
      PARAMO_ASSIGN_OR_RETURN(
          state.tables.emplace_back(),
          FetchTableRows(*cluster_, job_.SpecOf(table.name, t).name,
                         std::move(table.keys)));
    }
    PARAMO_RETURN_IF_ERROR(
        SaveModelState(file, model_.tables(), job_.rule, std::move(state)));
    return MarkModelSaved(*cluster_, job_);
  }

  const Workload& work_;
  SparseModel& model_;
  const JobFile& job_;
  const size_t count_;  // of tables
  Cluster* cluster_ = nullptr;
  ClusterTables tables_;
  Evaluation evaluation_;  // the latest
  Side sides_[2];
  SparseStep next_step_;    // scratch of Announce
  bool announced_ = false;  // the batch of the next Prepare
};

}  // namespace

std::unique_ptr<StepWork> MakeSparseWork(Workload& work) {
  return std::make_unique<SparseWork>(work);
}

}  // namespace paramo
