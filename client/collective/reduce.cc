#include "client/collective/reduce.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <span>
#include <type_traits>
#include <vector>

namespace paramo::collective {
namespace {

std::vector<float> Widen(ConstElements halves) {
  std::vector<float> floats(halves.count);
  HalfCodec(halves.type)
      ->decode(static_cast<const uint8_t*>(halves.data), halves.count,
               floats.data());
  return floats;
}

// 16-bit elements are visited as f32, and rounded afterwards.
template <typename Visitor>
void Visit(Elements elements, Visitor visit) {
  const auto as = [&]<typename T>(T) {
    visit(std::span(static_cast<T*>(elements.data), elements.count));
  };
  switch (elements.type) {
    case ElementType::kF32:
      return as(float{});
    case ElementType::kF64:
      return as(double{});
    case ElementType::kI32:
      return as(int32_t{});
    case ElementType::kI64:
      return as(int64_t{});
    case ElementType::kU8:
      return as(uint8_t{});
    case ElementType::kF16:
    case ElementType::kBf16:
      std::vector<float> floats = Widen(elements);
      visit(std::span(floats));
      Narrow(floats, elements);
  }
}

template <typename T>
T Add(T a, T b) {
  if constexpr (std::is_integral_v<T>) {
    return static_cast<T>(static_cast<uint64_t>(a) + static_cast<uint64_t>(b));
  } else {
    return a + b;
  }
}

}  // namespace

const Codec* HalfCodec(ElementType type) {
  if (type == ElementType::kF16) return *FindCodec("f16");
  return type == ElementType::kBf16 ? *FindCodec("bf16") : nullptr;
}

void Narrow(std::span<const float> floats, Elements halves) {
  const Codec& codec = *HalfCodec(halves.type);
  // Half a unit above the largest finite value.
  const float limit = halves.type == ElementType::kF16 ? 65520 : 0x1.ffp127F;
  constexpr size_t kRun = 4096;  // 16 KiB, so the second pass hits the L1 cache
  for (size_t at = 0; at < floats.size(); at += kRun) {
    const size_t count = std::min(kRun, floats.size() - at);
    uint16_t* out = static_cast<uint16_t*>(halves.data) + at;
    codec.encode(&floats[at], count, /*seed=*/0,
                 reinterpret_cast<uint8_t*>(out));
    // The bits of infinity follow those of the largest finite value.
    for (size_t i = 0; i < count; ++i) {
      const float size = std::abs(floats[at + i]);
      out[i] += (size >= limit) & (size <= std::numeric_limits<float>::max());
    }
  }
}

void Accumulate(ReduceOp op, Elements total, const void* terms) {
  std::vector<float> widened;
  if (HalfCodec(total.type) != nullptr) {
    widened = Widen({terms, total.count, total.type});
    terms = widened.data();
  }
  Visit(total, [&]<typename T>(std::span<T> values) {
    const auto apply = [&](auto combine) {
      std::transform(values.begin(), values.end(), static_cast<const T*>(terms),
                     values.begin(), combine);
    };
    if (op == ReduceOp::kMin) {
      apply([](T a, T b) { return b < a || std::isnan(b) ? b : a; });
    } else if (op == ReduceOp::kMax) {
      apply([](T a, T b) { return b > a || std::isnan(b) ? b : a; });
    } else {
      apply([](T a, T b) { return Add(a, b); });
    }
  });
}

void Divide(Elements values, uint32_t divisor) {
  Visit(values, [divisor]<typename T>(std::span<T> typed) {
    for (T& value : typed) value /= divisor;
  });
}

}  // namespace paramo::collective
