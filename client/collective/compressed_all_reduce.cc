// Chooses a CompressedAllReduce, and implements the stateless ones.
#include <algorithm>
#include <numeric>

#include "client/collective/power_sgd.h"
#include "client/collective/reduce.h"
#include "client/core/compression/error_feedback.h"
#include "paramo/compression.h"

namespace paramo {
namespace {

class CastAllReduce final : public CompressedAllReduce {
 public:
  explicit CastAllReduce(ElementType type) : type_(type) {}

  Status Sum(Collective& group, std::span<float> gradients,
             uint64_t /*step*/) override {
    const Codec* codec = collective::HalfCodec(type_);
    if (codec == nullptr) {
      return group.AllReduce(gradients, gradients, ReduceOp::kSum);
    }
    halves_.resize(2 * gradients.size());
    const Elements halves(halves_.data(), gradients.size(), type_);
    collective::Narrow(gradients, halves);
    Status status = group.AllReduce(halves, halves, ReduceOp::kSum);
    constexpr size_t kRun = size_t{1} << 30;  // codecs take 32-bit counts
    for (size_t at = 0; status.ok() && at < halves.count; at += kRun) {
      codec->decode(&halves_[2 * at], std::min(kRun, halves.count - at),
                    &gradients[at]);
    }
    return status;
  }

 private:
  const ElementType type_;
  std::vector<uint8_t> halves_;
};

}  // namespace

Result<std::unique_ptr<CompressedAllReduce>> CompressedAllReduce::Create(
    const std::string& method, const std::vector<Shape>& shapes) {
  using Kind = Compression::Kind;
  const Result<Compression> parsed = Compression::Parse(method);
  if (!parsed.ok()) return parsed.status();
  if (parsed->needs_servers()) {
    return client::InvalidCompression(
        "an all-reduce cannot sum gradients encoded with " + method +
        "; use powersgd:RANK, f16 or bf16");
  }
  double elements = 0;  // cannot wrap around
  for (const Shape& shape : shapes) {
    elements +=
        std::accumulate(shape.begin(), shape.end(), 1.0, std::multiplies());
  }
  if (elements > 0x1p40) {
    return client::InvalidCompression(
        "the shapes have more than 2^40 elements");
  }
  if (parsed->kind == Kind::kPowerSgd) {
    return {std::make_unique<collective::PowerSgd>(parsed->rank, shapes)};
  }
  ElementType type = ElementType::kF32;
  if (parsed->kind == Kind::kF16) type = ElementType::kF16;
  if (parsed->kind == Kind::kBf16) type = ElementType::kBf16;
  return {std::make_unique<CastAllReduce>(type)};
}

}  // namespace paramo
