// A buffer that starts at a cache line. A std::vector is aligned to 16 bytes,
// so every row would touch one more line, and half of the loads two lines.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

namespace paramo {

class AlignedFloats {
 public:
  // Returns data(). The values are unspecified afterwards.
  float* Resize(size_t count) {
    if (memory_.size() < count + kLineFloats) {
      memory_.clear();  // nothing needs to be copied
      memory_.resize(count + count / 16 + kLineFloats);
    }
    const auto address = reinterpret_cast<uintptr_t>(memory_.data());
    first_ = -(address / sizeof(float)) % kLineFloats;
    return data();
  }

  float* data() { return memory_.data() + first_; }
  const float* data() const { return memory_.data() + first_; }

 private:
  static constexpr size_t kLineFloats = 16;

  std::vector<float> memory_;
  size_t first_ = 0;
};

}  // namespace paramo
