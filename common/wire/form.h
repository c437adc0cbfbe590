// What the value block of a section holds: SectionForm of data.proto.
#pragma once

#include <cstddef>
#include <cstdint>

namespace paramo::wire {

// Keeps the product with the largest learning rate, 1e6, finite in f32.
inline constexpr double kLrScaleMax = 1e12;
inline bool IsValidLrScale(double scale) {
  return scale >= 0 && scale <= kLrScaleMax;  // false for NaN
}

class Form {
 public:
  static constexpr uint32_t kLrScale = 1U << 8;
  static constexpr uint32_t kAssign = 1U << 9;
  static constexpr uint32_t kDelete = 1U << 10;
  static constexpr uint32_t kSlots = 1U << 11;
  static constexpr uint32_t kCounters = 1U << 12;
  static constexpr uint32_t kTags = 1U << 14;
  static constexpr size_t kCounterBytes = 12;

  Form() = default;
  // From Section.codec.
  explicit Form(uint32_t field) : bits_(field & kAll) {}
  static uint32_t CodecOf(uint32_t field) { return field & ~kAll; }

  uint32_t bits() const { return bits_; }
  bool plain() const { return bits_ == 0; }
  bool has(uint32_t any_of) const { return (bits_ & any_of) != 0; }
  // Whether the push bypasses the rule and the job's rounds.
  bool edits() const { return has(kAssign | kDelete | kTags); }
  bool may_add_keys() const { return !has(kDelete | kTags); }

  bool IsValidForPull() const {
    return bits_ == kTags || !has(~(kSlots | kCounters));
  }
  bool IsValidForPush() const {
    return plain() || bits_ == kLrScale || bits_ == kDelete || bits_ == kTags ||
           (bits_ & ~(kSlots | kCounters)) == kAssign;
  }

  // Bytes before the first row.
  size_t prefix_bytes() const { return has(kLrScale) ? sizeof(double) : 0; }
  // Bytes per key, given those of its encoded value.
  size_t RowBytes(size_t value_bytes, size_t slot_floats) const {
    if (has(kDelete)) return 0;
    if (has(kTags)) return sizeof(float);
    return value_bytes + (has(kSlots) ? slot_floats * sizeof(float) : 0) +
           (has(kCounters) ? kCounterBytes : 0);
  }

 private:
  static constexpr uint32_t kAll =
      kLrScale | kAssign | kDelete | kSlots | kCounters | kTags;

  uint32_t bits_ = 0;
};

}  // namespace paramo::wire
