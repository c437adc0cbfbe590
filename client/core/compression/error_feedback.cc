#include "client/core/compression/error_feedback.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/codec/compressed.h"

namespace paramo::client {

Status InvalidCompression(std::string message) {
  return {Code::kInvalidArgument, std::move(message),
          "see docs/strategies/compression.md"};
}

absl::Status ErrorFeedback::Check(const PushPart& part) const {
  if (!part.whole || part.kind != PushPart::Kind::kGradient || part.initial ||
      !part.pulled.empty()) {
    return absl::InvalidArgumentError(
        "only a dense tensor's gradient, without pulled values, can be "
        "compressed; for rows, use the codec f16, bf16 or int8");
  }
  const Clipping& clipping = part.handle->info.spec.clipping;
  if (clipping.value > 0 || clipping.norm > 0) {
    return absl::InvalidArgumentError(
        "the table's clipping would cut values that compression has summed "
        "over many steps; clip before the push instead");
  }
  if (part.grads.size() == size_) return absl::OkStatus();
  return absl::InvalidArgumentError(absl::StrCat("the compressor has ", size_,
                                                 " elements; the tensor has ",
                                                 part.grads.size()));
}

size_t ErrorFeedback::KeptPerBlock(uint32_t dim) const {
  return std::max<size_t>(
      std::lround(method_.ratio * std::min<size_t>(size_, dim)),
      (dim + kTopKSparsityMax - 1) / kTopKSparsityMax);
}

void ErrorFeedback::Encode(Part& part) {
  const uint32_t dim = part.dim();
  const bool top_k = method_.kind == Compression::Kind::kTopK;
  const size_t k = KeptPerBlock(dim);
  part.codec = top_k ? &TopKCodec() : &SignCodec();
  part.encoded_row_bytes = top_k ? TopKRowBytes(k) : part.codec->row_bytes(dim);
  part.encoded.resize((size_ + dim - 1) / dim * part.encoded_row_bytes);
  std::vector<float> sum(dim);
  std::vector<float> sent(dim);
  MutexLock lock(mu_);
  for (size_t at = 0; at < size_; at += dim) {
    const size_t count = std::min<size_t>(dim, size_ - at);
    float* residual = &residual_[at];
    for (size_t i = 0; i < count; ++i)
      sum[i] = residual[i] + part.grads[at + i];
    std::fill(sum.begin() + count, sum.end(), 0.0F);
    // The table's non_finite policy decides, but gets none of the residual.
    const bool finite =
        F32().finite(reinterpret_cast<const uint8_t*>(sum.data()), count);
    if (!finite) std::ranges::fill(sum, NAN);
    uint8_t* row = &part.encoded[at / dim * part.encoded_row_bytes];
    if (top_k) {
      EncodeTopK({sum.data(), std::max(count, k)}, k, row);
    } else {
      EncodeSign({sum.data(), count}, dim, row);
    }
    if (!finite) continue;
    part.codec->decode(row, dim, sent.data());
    for (size_t i = 0; i < count; ++i) residual[i] = sum[i] - sent[i];
  }
}

void ErrorFeedback::TakeBack(const Part& part, const Slice& slice,
                             Gradient gradient) {
  const uint32_t dim = part.dim();
  std::vector<float> sent(dim);
  MutexLock lock(mu_);
  for (uint32_t u = slice.begin; u < slice.end; ++u) {
    const size_t block = part.split().First(u);
    const uint8_t* row = &part.encoded[block * part.encoded_row_bytes];
    if (!part.codec->finite(row, dim)) continue;
    part.codec->decode(row, dim, sent.data());
    for (size_t i = 0, at = block * dim; i < dim && at < size_; ++i, ++at) {
      residual_[at] += sent[i];
      if (gradient == Gradient::kDiscard) residual_[at] -= part.grads[at];
    }
  }
}

std::vector<float> ErrorFeedback::residual() {
  MutexLock lock(mu_);
  return residual_;
}

Status ErrorFeedback::SetResidual(std::span<const float> residual) {
  if (residual.size() != size_) {
    return InvalidCompression(absl::StrCat("the residual has ", residual.size(),
                                           " elements; expected ", size_));
  }
  if (!std::ranges::all_of(residual,
                           [](float x) { return std::isfinite(x); })) {
    return InvalidCompression("the residual has a NaN or an infinity");
  }
  MutexLock lock(mu_);
  std::ranges::copy(residual, residual_.begin());
  return {};
}

}  // namespace paramo::client
