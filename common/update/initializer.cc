#include "common/update/initializer.h"

#include <algorithm>
#include <cmath>
#include <cstring>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/update/normal_quantile.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

// Keeps every value finite: a normal draw is below 8.3 deviations.
constexpr double kMagnitudeMax = 1e30;

constexpr uint64_t kSplitMixStep = 0x9e3779b97f4a7c15ull;

void StoreFloat(void* out, uint32_t i, float value) {
  std::memcpy(static_cast<char*>(out) + size_t{i} * sizeof(float), &value,
              sizeof(float));
}

void FillConstant(float value, void* out, uint32_t dim) {
  for (uint32_t i = 0; i < dim; ++i) StoreFloat(out, i, value);
}

// Uniform in [-width, width): the top 24 bits, centred, are an exact f32.
void FillUniform(uint64_t state, double width, void* out, uint32_t dim) {
  const float scale = static_cast<float>(width) * 0x1p-23f;
  for (uint32_t i = 0; i < dim; ++i) {
    const uint64_t bits = Mix64(state + i * kSplitMixStep);
    const int32_t centred = static_cast<int32_t>(bits >> 40) - (1 << 23);
    StoreFloat(out, i, static_cast<float>(centred) * scale);
  }
}

// 52 bits and a half: p is exact, never 0 or 1, and symmetric about 1/2.
double DrawFraction(uint64_t state, uint64_t index) {
  const uint64_t bits = Mix64(state + index * kSplitMixStep);
  return (static_cast<double>(bits >> 12) + 0.5) * 0x1p-52;
}

void FillNormal(uint64_t state, double deviation, void* out, uint32_t dim) {
  for (uint32_t i = 0; i < dim; ++i) {
    const double p = DrawFraction(state, i);
    StoreFloat(out, i, static_cast<float>(deviation * NormalQuantile(p)));
  }
}

void FillUniformRange(uint64_t state, double low, double high, void* out,
                      uint32_t dim) {
  for (uint32_t i = 0; i < dim; ++i) {
    const double value = std::fma(DrawFraction(state, i), high - low, low);
    StoreFloat(out, i, static_cast<float>(value));
  }
}

// Draws an element again until it lies within the bounds.
void FillTruncatedNormal(uint64_t state, const Initializer& normal, void* out,
                         uint32_t dim) {
  for (uint32_t i = 0; i < dim; ++i) {
    for (uint64_t index = i;; index += kDimMax) {
      const double value = std::fma(NormalQuantile(DrawFraction(state, index)),
                                    normal.a, normal.mean);
      if (value < normal.low || value > normal.high) continue;
      StoreFloat(out, i, static_cast<float>(value));
      break;
    }
  }
}

absl::Status ValidateBounds(const Initializer& x) {
  if (!(-kMagnitudeMax <= x.low && x.low < x.high && x.high <= kMagnitudeMax)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "initializer: low = ", x.low, " must be below high = ", x.high,
        ", and both must lie within +-", kMagnitudeMax));
  }
  if (x.kind == Initializer::Kind::kUniformRange) return absl::OkStatus();
  // Then at least 1% of the draws lie within the bounds.
  const double covered =
      std::min(x.high, x.mean + x.a) - std::max(x.low, x.mean - x.a);
  if (std::isfinite(x.mean) && x.a > 0 && covered >= x.a / 20) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(
      absl::StrCat("initializer: [", x.low, ", ", x.high,
                   "] holds almost none of the normal distribution with mean ",
                   x.mean, " and standard deviation ", x.a,
                   "; widen the bounds, or use a uniform range"));
}

}  // namespace

absl::Status Initializer::Validate() const {
  // Negated comparisons, so that NaN fails them.
  const bool is_width = kind == Kind::kUniform || kind == Kind::kNormal ||
                        kind == Kind::kTruncatedNormal;
  if ((is_width || kind == Kind::kConstant) &&
      !(std::fabs(a) <= kMagnitudeMax)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "initializer: a = ", a, " must lie within +-", kMagnitudeMax));
  }
  if (is_width && a < 0) {
    return absl::InvalidArgumentError(absl::StrCat(
        "initializer: a = ", a, " is a width and must not be negative"));
  }
  if (kind == Kind::kXavier && uint64_t{fan_in} + fan_out == 0) {
    return absl::InvalidArgumentError(
        "initializer: xavier needs fan_in and fan_out, the widths of the "
        "layers it connects");
  }
  if (kind > Kind::kTruncatedNormal) {
    return absl::InvalidArgumentError(
        absl::StrCat("initializer: kind ", static_cast<uint32_t>(kind),
                     " is unknown; 0 to 6 are defined"));
  }
  return kind >= Kind::kUniformRange ? ValidateBounds(*this) : absl::OkStatus();
}

void Initializer::Fill(uint64_t seed, Key key, void* out, uint32_t dim) const {
  const uint64_t state = Mix64(seed ^ Mix64(key));
  switch (kind) {
    case Kind::kZeros:
      return FillConstant(0, out, dim);
    case Kind::kConstant:
      return FillConstant(static_cast<float>(a), out, dim);
    case Kind::kUniform:
      return FillUniform(state, a, out, dim);
    case Kind::kNormal:
      return FillNormal(state, a, out, dim);
    case Kind::kXavier: {
      const double fans = static_cast<double>(uint64_t{fan_in} + fan_out);
      return FillUniform(state, std::sqrt(6.0 / fans), out, dim);
    }
    case Kind::kUniformRange:
      return FillUniformRange(state, low, high, out, dim);
    case Kind::kTruncatedNormal:
      return FillTruncatedNormal(state, *this, out, dim);
  }
}

Initializer InitializerOf(const v1::Initializer& stored) {
  return {.kind = static_cast<Initializer::Kind>(stored.kind()),
          .a = stored.a(),
          .fan_in = stored.fan_in(),
          .fan_out = stored.fan_out(),
          .mean = stored.mean(),
          .low = stored.low(),
          .high = stored.high()};
}

}  // namespace paramo
