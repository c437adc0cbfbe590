#include "worker/gossip/peer_model.h"

#include <cerrno>
#include <cmath>
#include <cstdio>
#include <filesystem>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/tensor_file/tensor_file.h"
#include "worker/model/initial_weights.h"
#include "worker/step/evaluate.h"
#include "worker/step/stored/weights_file.h"

namespace paramo {
namespace {

std::vector<TableSpec> PeerSpecs(const Workload& work) {
  std::vector<TableSpec> specs;
  for (const TensorInfo& tensor : work.model->tensors()) {
    specs.push_back(work.job.SpecOf(tensor.name, specs.size()));
    specs.back().dim = work.job.table_block;
    specs.back().shape = tensor.shape;
  }
  return specs;
}

}  // namespace

PeerModel::PeerModel(const Workload& work)
    : work_(work), replica_(PeerSpecs(work)) {
  for (size_t index = 0; const TensorInfo& tensor : work.model->tensors()) {
    const std::vector<float> initial = InitialWeights(
        tensor, work.job.TensorSeed(index++), work.job.table_block);
    values_.insert(values_.end(), initial.begin(), initial.end());
  }
  gradients_.resize(values_.size());
  for (size_t offset = 0; const TensorInfo& tensor : work.model->tensors()) {
    value_spans_.emplace_back(&values_[offset], tensor.elements());
    gradient_spans_.emplace_back(&gradients_[offset], tensor.elements());
    offset += tensor.elements();
  }
  parameters_.assign(value_spans_.begin(), value_spans_.end());
}

absl::StatusOr<double> PeerModel::Step(const Batch& batch, uint64_t step) {
  const double loss =
      work_.model->Gradients(parameters_, batch, gradient_spans_);
  PARAMO_RETURN_IF_ERROR(work_.device_status());
  if (!std::isfinite(loss)) {
    return absl::OutOfRangeError(
        absl::StrCat("the loss is not finite at step ", step,
                     "; lower optimizer.lr in the job file"));
  }
  for (size_t t = 0; t < parameters_.size(); ++t) {
    replica_.SetValues(t, parameters_[t]);
  }
  PARAMO_RETURN_IF_ERROR(replica_.Apply(gradients_, step));
  for (size_t t = 0; t < parameters_.size(); ++t) {
    replica_.CopyValues(t, value_spans_[t]);
  }
  return loss;
}

absl::StatusOr<double> PeerModel::Evaluate() {
  auto metric = Accuracy(*work_.model, parameters_, *work_.test);
  PARAMO_RETURN_IF_ERROR(work_.device_status());
  return metric;
}

absl::Status PeerModel::Save(const std::string& file) const {
  // The extension chooses the format.
  const std::string own =
      absl::StrCat(file, ".", absl::Hex(MakeRandomId()),
                   std::filesystem::path(file).extension().string());
  PARAMO_RETURN_IF_ERROR(SaveWeights(own, *work_.model, parameters_));
  if (std::rename(own.c_str(), file.c_str()) == 0) return absl::OkStatus();
  return ErrnoStatus(errno, absl::StrCat("cannot rename ", own, " to ", file));
}

absl::Status PeerModel::Load(const std::string& file) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile arrays, TensorFile::Open(file));
  for (size_t index = 0; const TensorInfo& tensor : work_.model->tensors()) {
    const ArrayHeader* array = arrays.Find(tensor.name);
    if (array == nullptr || array->shape != tensor.shape ||
        arrays.arrays().size() != parameters_.size()) {
      return absl::InvalidArgumentError(
          "the arrays do not match model.layers; give a file that "
          "--save-weights wrote for this model");
    }
    PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, arrays.Read(*array));
    PARAMO_RETURN_IF_ERROR(reader.Read(value_spans_[index++]));
  }
  return absl::OkStatus();
}

}  // namespace paramo
