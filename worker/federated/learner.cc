#include "worker/federated/learner.h"

#include <algorithm>
#include <cmath>
#include <span>

#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/model/scorer.h"
#include "worker/data/shares/partition.h"
#include "worker/model/metrics.h"

namespace paramo {
namespace {

absl::Status FillFrom(const Dataset& data,
                      const std::vector<uint32_t>& examples, size_t begin,
                      size_t size_max, Batch& batch) {
  const auto part = SliceUpTo(examples, begin, size_max);
  batch.size = part.size();
  batch.indices.assign(part.begin(), part.end());
  return data.Fill(batch);
}

}  // namespace

absl::Status Learner::CheckStop() const {
  return stop_ ? absl::CancelledError("interrupted") : absl::OkStatus();
}

absl::StatusOr<double> Learner::Train(const std::vector<uint32_t>& examples,
                                      uint64_t round, size_t epochs,
                                      std::vector<float>& values) {
  const MutexLock lock(mu_);
  const JobFile& job = work_.job;
  const float lr = job.LocalRate(std::max<uint64_t>(round, 1) - 1);
  const float pull = lr * job.federated.proximal;
  const std::vector<float> start(
      values.data(), values.data() + (pull > 0 ? model_.shared : 0));
  double loss = 0;
  Batch batch;
  for (size_t epoch = 0; epoch < epochs; ++epoch) {
    auto order = EpochOrder(Mix64(job.seed) + round, epoch, examples.size());
    for (uint32_t& index : order) index = examples[index];
    loss = 0;
    for (size_t begin = 0; begin < order.size(); begin += batch.size) {
      PARAMO_RETURN_IF_ERROR(CheckStop());
      PARAMO_RETURN_IF_ERROR(
          FillFrom(*work_.train, order, begin, job.federated.batch, batch));
      const double mean = model_.sparse ? SparseGradient(batch, values)
                                        : DenseGradient(batch, values);
      PARAMO_RETURN_IF_ERROR(work_.device_status());
      loss += mean * batch.size / order.size();
      for (size_t i = 0; i < start.size(); ++i) {
        values[i] -= pull * (values[i] - start[i]);
      }
      Descend(lr, values);
    }
  }
  return loss;
}

double Learner::DenseGradient(const Batch& batch,
                              const std::vector<float>& values) {
  dense_gradient_.resize(values.size());
  return work_.model->Gradients(model_.Split(values.data()), batch,
                                model_.Split(dense_gradient_.data()));
}

double Learner::SparseGradient(const Batch& batch,
                               const std::vector<float>& values) {
  work_.sparse->Prepare(batch, step_);
  std::vector<std::vector<float>> rows(step_.parts.size());
  std::vector<std::span<float>> gradients(rows.size());
  row_gradients_.resize(rows.size());
  for (size_t t = 0; t < rows.size(); ++t) {
    rows[t] = Gather(t, step_.parts[t].keys, values);
    row_gradients_[t].resize(rows[t].size());
    gradients[t] = std::span(row_gradients_[t]);
  }
  const std::vector<std::span<const float>> spans(rows.begin(), rows.end());
  return work_.sparse->Gradients(batch, step_, spans, gradients);
}

void Learner::Descend(float lr, std::vector<float>& values) const {
  for (size_t i = 0; i < dense_gradient_.size(); ++i) {
    values[i] -= lr * dense_gradient_[i];
  }
  for (size_t t = 0; t < row_gradients_.size(); ++t) {
    const size_t dim = model_.tensors[t].shape[1];
    const float* gradient = row_gradients_[t].data();
    for (const uint64_t key : step_.parts[t].keys) {
      float* row = &values[RowOffset(t, key)];
      for (size_t i = 0; i < dim; ++i) row[i] -= lr * *gradient++;
    }
  }
}

absl::StatusOr<double> Learner::Evaluate(const std::vector<uint32_t>& examples,
                                         const std::vector<float>& values) {
  const MutexLock lock(mu_);
  if (model_.sparse) return EvaluateSparse(examples, values);
  double correct = 0;
  Batch batch;
  std::vector<int32_t> predicted(kScanExamples);
  for (size_t begin = 0; begin < examples.size(); begin += batch.size) {
    PARAMO_RETURN_IF_ERROR(
        FillFrom(*work_.test, examples, begin, kScanExamples, batch));
    work_.model->Predict(model_.Split(values.data()), batch.size,
                         batch.features.data(), predicted.data());
    for (size_t i = 0; i < batch.size; ++i) {
      correct += predicted[i] == batch.labels[i];
    }
  }
  PARAMO_RETURN_IF_ERROR(work_.device_status());
  return correct / examples.size();
}

absl::StatusOr<double> Learner::EvaluateSparse(
    const std::vector<uint32_t>& examples,
    const std::vector<float>& values) const {
  const ExampleFormat& format = work_.job.example_format;
  const auto model = MakeFeatureModel(work_.job.feature_model);
  const auto fetch = [&](size_t table, const std::vector<uint64_t>& keys) {
    return Gather(table, keys, values);
  };
  ExampleScorer scorer(*model, {fetch}, format, Standardizer());
  Metrics metrics(format.regression);
  Batch batch;
  for (size_t begin = 0; begin < examples.size(); begin += batch.size) {
    PARAMO_RETURN_IF_ERROR(
        FillFrom(*work_.test, examples, begin, kScanExamples, batch));
    PARAMO_ASSIGN_OR_RETURN(const auto outputs, scorer.Score(batch));
    metrics.Add(batch, outputs);
  }
  const Evaluation result = metrics.Finish();
  LogInfo("evaluated%s; values that training never saw: %s",
          result.FormatFigures(" "), scorer.unseen().Describe());
  return result.metric;
}

size_t Learner::RowOffset(size_t table, uint64_t key) const {
  const std::vector<uint64_t>& shape = model_.tensors[table].shape;
  return model_.offsets[table] + key % shape[0] * shape[1];
}

std::vector<float> Learner::Gather(size_t table,
                                   const std::vector<uint64_t>& keys,
                                   const std::vector<float>& values) const {
  const size_t dim = model_.tensors[table].shape[1];
  std::vector<float> rows(keys.size() * dim);
  for (size_t i = 0; i < keys.size(); ++i) {
    std::copy_n(&values[RowOffset(table, keys[i])], dim, &rows[i * dim]);
  }
  return rows;
}

}  // namespace paramo
