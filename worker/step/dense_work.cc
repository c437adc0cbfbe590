#include <utility>
#include <span>

#include "common/base/status.h"
#include "worker/compute/tensor_buffer.h"
#include "worker/job/step_scale.h"
#include "worker/model/local_steps.h"
#include "worker/step/client_status.h"
#include "worker/step/dense_tensors.h"
#include "worker/step/evaluate.h"
#include "worker/step/step_work.h"
#include "worker/step/stored/weights_file.h"

namespace paramo {
namespace {

class DenseWork final : public StepWork {
 public:
  explicit DenseWork(Workload& work)
      : work_(work),
        steps_(*work.model, work.job.step_examples()),
        scale_(work.job, work.job.sync, work.train->examples()),
        sides_(CountSides(work.job)),
        values_(work.job.prefetch_staleness > 0 ? sides_ : 1,
                TensorBuffer(work.devices.get())),
        gradients_(sides_, TensorBuffer(work.devices.get())) {
    std::vector<size_t> sizes;
    for (const TensorInfo& tensor : work.model->tensors()) {
      sizes.push_back(tensor.elements());
    }
    for (TensorBuffer& side : values_) side.Resize(sizes);
    for (TensorBuffer& side : gradients_) side.Resize(sizes);
  }

  absl::Status Open(Cluster& cluster) override {
    auto created =
        CreateModelTensors(cluster, work_.job, work_.model->tensors());
    if (!created.ok()) return created.status();
    for (size_t t = 0; t < created->size(); ++t) {
      const Tensor& tensor = (*created)[t];
      tensors_.push_back(tensor);
      for (int side = 0; side < sides_; ++side) {
        const auto values = values_[side % values_.size()].tensors()[t];
        pull_parts_[side].emplace_back(tensor, std::span<float>(values));
        parameters_[side].emplace_back(values);
        const std::span<float> gradient = gradients_[side].tensors()[t];
        push_parts_[side].emplace_back(tensor,
                                       std::span<const float>(gradient));
        gradient_spans_[side].push_back(gradient);
      }
    }
    return absl::OkStatus();
  }

  bool is_dense() const override { return true; }

  std::vector<PullPart> PullParts(const StepInput&, int side) override {
    pulled_side_ = side;
    return pull_parts_[side];
  }
  void Upload(const StepInput& input) override {
    work_.model->Prefetch(input.batch);
  }
  double Gradients(const StepInput& input, uint64_t clock, int side) override {
    const double loss =
        steps_.Run(parameters_[side], input.batch, work_.job.LocalRate(clock),
                   gradient_spans_[side]);
    ScaleGradients(scale_.ComputeGradientFactor(input.batch),
                   gradient_spans_[side]);
    for (PushPart& part : push_parts_[side]) {
      part.WithLrScale(scale_.ComputeTensorRateFactor(clock));
    }
    return loss;
  }
  std::vector<PushPart> PushParts(const StepInput&, int side) override {
    return push_parts_[side];
  }

  std::vector<Tensor> tensors() const override { return tensors_; }
  void set_gradient_listener(std::function<void(size_t)> listener) override {
    if (work_.job.averaging.local_steps > 1) return;
    work_.model->SetGradientListener(std::move(listener));
  }

  void SelectForEvaluation(int side) override { pulled_side_ = side; }
  absl::StatusOr<double> Evaluate() override {
    return Accuracy(*work_.model, parameters_[pulled_side_], *work_.test);
  }
  absl::Status Save(const std::string& file) override {
    return SaveWeights(file, *work_.model, parameters_[pulled_side_]);
  }

 private:
  Workload& work_;
  LocalSteps steps_;
  StepScale scale_;
  const int sides_;
  std::vector<Tensor> tensors_;
  // By side. The sides share their values unless a pull overlaps with a step.
  std::vector<TensorBuffer> values_;
  std::vector<TensorBuffer> gradients_;
  int pulled_side_ = 0;
  std::vector<std::span<const float>> parameters_[kSidesMax];
  std::vector<std::span<float>> gradient_spans_[kSidesMax];
  std::vector<PullPart> pull_parts_[kSidesMax];
  std::vector<PushPart> push_parts_[kSidesMax];
};

}  // namespace

std::unique_ptr<StepWork> MakeDenseWork(Workload& work) {
  return std::make_unique<DenseWork>(work);
}

std::unique_ptr<StepWork> MakeStepWork(Workload& work) {
  return work.sparse != nullptr ? MakeSparseWork(work) : MakeDenseWork(work);
}

}  // namespace paramo
