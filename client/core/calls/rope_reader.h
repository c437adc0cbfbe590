// Reads the value block of a response in place.
#pragma once

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <vector>

#include "common/mem/rope.h"

namespace paramo::client {

// Gives consecutive runs of a rope's bytes, each in one piece.
class RopeReader {
 public:
  RopeReader(const Rope& rope, size_t offset)
      : rope_(rope),
        piece_(rope.pieces().data()),
        at_(offset),
        within_(offset) {}

  // The next bytes, which the rope must have: where they lie, or a copy of
  // those that straddle a seam. Valid until the next call.
  const uint8_t* Take(size_t size) {
    if (const uint8_t* bytes = Pass(size)) return bytes;
    seam_.resize(size);
    rope_.Copy(at_ - size, size, seam_.data());
    return seam_.data();
  }

  // The same, of which the first `wanted` are copied to `out`.
  void Read(size_t size, size_t wanted, void* out) {
    if (const uint8_t* bytes = Pass(size)) {
      std::memcpy(out, bytes, wanted);
    } else {
      rope_.Copy(at_ - size, wanted, out);
    }
  }

 private:
  // Where the next bytes lie; null: in several pieces.
  const uint8_t* Pass(size_t size) {
    while (within_ >= piece_->size) within_ -= piece_++->size;
    const uint8_t* bytes = piece_->data + within_;
    at_ += size;
    within_ += size;
    return within_ <= piece_->size ? bytes : nullptr;
  }

  const Rope& rope_;
  const Piece* piece_;
  size_t at_;      // from the rope's beginning
  size_t within_;  // from that of piece_; may be beyond its end
  std::vector<uint8_t> seam_;
};

}  // namespace paramo::client
