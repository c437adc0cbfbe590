// Gradient compression for slow links. See docs/strategies/compression.md.
//
//   auto compressor = PushCompressor::Create("topk:0.01", tensor.size());
//   const PushPart parts[] = {PushPart(tensor, grads).Compressed(*compressor)};
//   cluster->Push(parts);
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paramo/collective.h"
#include "paramo/status.h"
#include "paramo/tensor.h"

namespace paramo {
inline namespace sdk {

// A parsed compression method.
struct Compression {
  enum class Kind { kNone, kTopK, kSign, kPowerSgd, kF16, kBf16 };

  // "none", "topk:RATIO", "sign", "powersgd:RANK", "f16" or "bf16".
  // Errors: INVALID_ARGUMENT, with the expected form
  static Result<Compression> Parse(const std::string& method);

  bool needs_servers() const {
    return kind == Kind::kTopK || kind == Kind::kSign;
  }

  Kind kind = Kind::kNone;
  double ratio = 1;   // top-k: the share of values to keep, in (0, 1]
  uint32_t rank = 0;  // PowerSGD: 1 to 256
};

// Compresses one worker's pushes to one tensor. What a push leaves out is kept
// in a residual and added to the next gradient (error feedback).
//
// Invariants, for each block of the tensor and up to f32 rounding:
//   1. What the servers accepted plus the residual is the sum of the gradients.
//   2. A block that missed its round returns to the residual.
//   3. A refused or non-finite block leaves the residual unchanged.
//   4. A block with an unknown outcome counts as accepted.
//
// A handle: copies share the residual. Threads: any.
class PushCompressor {
 public:
  // `method` is "topk:RATIO" or "sign"; `size` is the tensor's element count.
  // Errors: INVALID_ARGUMENT
  static Result<PushCompressor> Create(const std::string& method, size_t size);

  // For checkpoints; call them while no push is in flight. Shapes: [size].
  // Errors: INVALID_ARGUMENT  another size, a NaN or an infinity
  std::vector<float> residual() const;
  Status SetResidual(std::span<const float> residual);

 private:
  friend struct PushPart;
  explicit PushCompressor(std::shared_ptr<client::ErrorFeedback> feedback)
      : feedback_(std::move(feedback)) {}

  std::shared_ptr<client::ErrorFeedback> feedback_;  // shared with pushes
};

// All-reduces a fixed list of f32 gradients in host memory, in compressed form.
// Link paramo::client_collective. Threads: one at a time.
class CompressedAllReduce {
 public:
  using Shape = std::vector<uint64_t>;

  // `method` is "powersgd:RANK", "f16", "bf16" or "none". PowerSGD treats a
  // gradient as a matrix of shape[0] rows, and sends it exactly if its factors
  // would be no smaller. Errors: INVALID_ARGUMENT
  static Result<std::unique_ptr<CompressedAllReduce>> Create(
      const std::string& method, const std::vector<Shape>& shapes);
  virtual ~CompressedAllReduce() = default;

  // Replaces `gradients` with their approximate sum, the same on all ranks.
  //
  // Shapes:  gradients: all tensors, concatenated, each row-major.
  // Effects: the call's change to the state takes effect with the next call,
  //          unless that one redoes it: it has the same `step`, and follows an
  //          error, Group::Reform or StateAt(step). After Reform, continue at
  //          Group::step(): a step counts once, whether it is redone or only a
  //          peer completed it. Overflow in f16 gives infinities.
  // Errors:  as Collective::AllReduce; `gradients` is then unchanged
  virtual Status Sum(Collective& group, std::span<float> gradients,
                     uint64_t step) = 0;

  // This rank's state at the start of `step`, to save or overwrite: PowerSGD's
  // residuals, laid out as `gradients`, and then its right factors. Empty for
  // the other methods. Valid until the next call.
  virtual std::span<float> StateAt(uint64_t /*step*/) { return {}; }
};

}  // namespace sdk
}  // namespace paramo
