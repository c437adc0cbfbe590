// The residual of a PushCompressor. paramo/compression.h has its invariants.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "client/core/calls/call.h"
#include "common/base/mutex.h"
#include "paramo/compression.h"

namespace paramo::client {

Status InvalidCompression(std::string message);

// Life: shared by a PushCompressor and its pushes in flight. Threads: any.
class ErrorFeedback {
 public:
  ErrorFeedback(const Compression& method, size_t size)
      : method_(method), size_(size), residual_(size) {}

  // Errors: INVALID_ARGUMENT  this compressor cannot encode the part
  absl::Status Check(const PushPart& part) const;

  // Encodes the gradient plus the residual into the part, once, so that retries
  // send the same bytes. The remainder becomes the residual.
  void Encode(Part& part);

  // Corrects the residual for a slice that the servers did not use.
  enum class Gradient { kKeep, kDiscard };
  void TakeBack(const Part& part, const Slice& slice, Gradient gradient);

  std::vector<float> residual();
  Status SetResidual(std::span<const float> residual);

 private:
  size_t KeptPerBlock(uint32_t dim) const;

  const Compression method_;
  const size_t size_;

  Mutex mu_;
  std::vector<float> residual_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::client
