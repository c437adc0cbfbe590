#include "paramo/compression.h"

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "client/core/compression/error_feedback.h"
#include "common/base/log.h"

namespace paramo {
inline namespace sdk {

using client::InvalidCompression;

Result<Compression> Compression::Parse(const std::string& method) {
  constexpr uint32_t kRankMax = 256;
  if (method == "none") return Compression{};
  if (method == "sign") return Compression{Kind::kSign};
  if (method == "f16") return Compression{Kind::kF16};
  if (method == "bf16") return Compression{Kind::kBf16};
  const size_t colon = method.find(':');
  const std::string name = method.substr(0, colon);
  const std::string argument = name == method ? "" : method.substr(colon + 1);
  std::string expected = "topk:RATIO, sign, powersgd:RANK, f16, bf16 or none";
  if (name == "topk") {
    double ratio = 0;
    if (absl::SimpleAtod(argument, &ratio) && ratio > 0 && ratio <= 1) {
      return Compression{.kind = Kind::kTopK, .ratio = ratio};
    }
    expected = "a ratio above 0 and at most 1, as in topk:0.01";
  } else if (name == "powersgd") {
    uint32_t rank = 0;
    if (absl::SimpleAtoi(argument, &rank) && rank >= 1 && rank <= kRankMax) {
      return Compression{.kind = Kind::kPowerSgd, .rank = rank};
    }
    expected =
        absl::StrCat("a rank from 1 to ", kRankMax, ", as in powersgd:4");
  }
  return InvalidCompression(absl::StrCat("invalid compression method `",
                                         Printable(method, 64), "`; expected ",
                                         expected));
}

Result<PushCompressor> PushCompressor::Create(const std::string& method,
                                              size_t size) {
  const Result<Compression> parsed = Compression::Parse(method);
  if (!parsed.ok()) return parsed.status();
  if (!parsed->needs_servers()) {
    return InvalidCompression(
        "pushes are compressed with topk:RATIO or sign, not " + method +
        "; powersgd requires an all-reduce, and f16 and bf16 are codecs");
  }
  return PushCompressor(std::make_shared<client::ErrorFeedback>(*parsed, size));
}

std::vector<float> PushCompressor::residual() const {
  return feedback_->residual();
}

Status PushCompressor::SetResidual(std::span<const float> residual) {
  return feedback_->SetResidual(residual);
}

PushPart& PushPart::Compressed(const PushCompressor& compressor) {
  feedback = compressor.feedback_;
  return *this;
}

}  // namespace sdk
}  // namespace paramo
