#include "worker/parallel/part_layers.h"

#include "common/base/status.h"

namespace paramo {
namespace {

PartLayers::Matrix KeepColumns(PartLayers::Matrix matrix, size_t width,
                               IndexRange columns) {
  if (columns.size() == width) return matrix;
  PartLayers::Matrix kept;
  kept.reserve(matrix.size() / width * columns.size());
  for (auto row = matrix.begin(); row != matrix.end(); row += width) {
    kept.insert(kept.end(), row + columns.begin, row + columns.end);
  }
  return kept;
}

}  // namespace

absl::StatusOr<PartLayers::Matrix> PartLayers::Forward(Matrix input,
                                                       Tape* tape) {
  const size_t m = input.size() / inputs();
  input = KeepColumns(std::move(input), inputs(), layout_.slices[0].rows);
  for (size_t i = 0; i < layout_.layers.size(); ++i) {
    const size_t layer = layout_.layers.begin + i;
    const size_t in = layout_.slices[2 * i].rows.size();
    const size_t out = layout_.slices[2 * i].columns.size();
    Matrix output(m * out);
    compute_.Gemm(Transpose::kNo, Transpose::kNo, m, out, in, input.data(),
                  state_.values(2 * i), output.data());
    if (layout_.slices[2 * i + 1].size() > 0) {
      compute_.AddBias(m, out, state_.values(2 * i + 1), output.data());
    }
    if (in < widths_[layer]) PARAMO_RETURN_IF_ERROR(sum_(output));
    if (layer + 2 < widths_.size()) compute_.Relu(output.size(), output.data());
    if (tape != nullptr) tape->push_back(std::move(input));
    input = std::move(output);
  }
  return input;
}

absl::StatusOr<PartLayers::Matrix> PartLayers::Backward(Matrix delta,
                                                        Tape tape) {
  const size_t m = delta.size() / outputs();
  for (size_t i = tape.size(); i-- > 0;) {
    const size_t layer = layout_.layers.begin + i;
    const size_t in = layout_.slices[2 * i].rows.size();
    const size_t out = layout_.slices[2 * i].columns.size();
    const Matrix input = std::move(tape[i]);
    compute_.AddOuterProducts(in, out, m, input.data(), delta.data(),
                              state_.gradient(2 * i));
    if (layout_.slices[2 * i + 1].size() > 0) {
      Matrix sums(out);
      compute_.SumRows(m, out, delta.data(), sums.data());
      compute_.AddBias(1, out, sums.data(), state_.gradient(2 * i + 1));
    }
    if (layer == 0) return Matrix();
    Matrix previous(m * in);
    compute_.Gemm(Transpose::kNo, Transpose::kYes, m, in, out, delta.data(),
                  state_.values(2 * i), previous.data());
    if (out < widths_[layer + 1]) PARAMO_RETURN_IF_ERROR(sum_(previous));
    compute_.ReluGradient(input.size(), input.data(), previous.data());
    delta = std::move(previous);
  }
  return delta;
}

}  // namespace paramo
