// One rank of an NCCL communicator, behind an interface without NCCL's types.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>

#include "absl/status/statusor.h"
#include "common/cuda/module.h"

namespace paramo {

struct NcclCall {
  enum Kind {
    kAllReduce,
    kReduceScatter,
    kAllGather,
    kBroadcast,
    kSend,
    kReceive
  };
  // Numbered as in paramo/collective.h.
  enum Type { kF32, kF64, kI32, kI64, kU8 };
  enum Op { kSum, kMean, kMin, kMax };

  Kind kind = kAllReduce;
  Type type = kF32;
  Op op = kSum;
  uint32_t peer = 0;  // or the root
  size_t count = 0;   // elements of the smaller one of input and output
  const void* input = nullptr;  // equals `output` in kReceive
  void* output = nullptr;
  size_t output_bytes = 0;
  bool synchronize = true;  // Prepare waits for all work on the GPU
};

// A call has three blocking phases. The caller starts a phase only after the
// previous one has succeeded on all ranks: NCCL waits forever for a missing
// rank, and a result is undefined if any rank aborted.
//
// Errors:  RESOURCE_EXHAUSTED, INTERNAL, and ABORTED for a lost peer. After
//          Connect or Run has failed, the object may only be destroyed.
// Threads: one at a time, and each may exit after its call. Calls make this GPU
//          the thread's current one.
class Communicator {
 public:
  using Id = std::array<uint8_t, 128>;
  // Called while waiting. An error aborts the operation and is returned.
  using Poll = std::function<absl::Status()>;

  virtual ~Communicator() = default;

  // One rank creates the id, and all ranks connect with it concurrently.
  virtual absl::StatusOr<Id> CreateId() = 0;
  virtual absl::Status Connect(const Id& id, int rank, int size,
                               const Poll& poll) = 0;

  // Waits as `call` asks, and allocates scratch memory for the result.
  // Errors: INVALID_ARGUMENT  input or output is not memory of this GPU
  virtual absl::Status Prepare(const NcclCall& call) = 0;
  // Communicates into the scratch memory.
  virtual absl::Status Run(const NcclCall& call, const Poll& poll) = 0;
  // Copies the result to the output.
  virtual absl::Status Commit(const NcclCall& call) = 0;
};

extern "C" ModuleEntry<Communicator> ParamoOpenCommunicatorV2;

// Errors: FAILED_PRECONDITION  the module, the driver or the GPU is missing
inline absl::StatusOr<std::unique_ptr<Communicator>> OpenCommunicator(
    int ordinal) {
  return OpenFromModule<Communicator>("paramo_nccl", "ParamoOpenCommunicatorV2",
                                      ordinal);
}

}  // namespace paramo
