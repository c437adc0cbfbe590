// Collectives on GPU memory through NCCL. See docs/train/gpu.md, which also
// says what has been tested. Link paramo::client_nccl; building needs no CUDA
// toolkit.
#pragma once

#include <chrono>
#include <functional>
#include <memory>

#include "paramo/collective.h"
#include "paramo/group.h"

namespace paramo {
inline namespace sdk {

struct NcclOptions {
  int device = 0;  // CUDA ordinal; ranks cannot share a GPU
  // How long NCCL may take once all ranks have made a call.
  std::chrono::milliseconds timeout = std::chrono::minutes(5);
  std::function<bool()> interrupted = {};  // as in GroupOptions
  // Whether a call first waits for all work queued on the GPU. If not, the
  // caller must have waited for all work on the call's arrays.
  bool synchronize = true;
};

// Connects the GPUs of the group's current generation. All ranks call this, and
// call it again after Group::Reform. The result borrows `group`; a call on it
// must not overlap with a call on the group.
//
// Its calls take memory of the GPU and make that GPU the thread's current one.
// A CUDA or NCCL error (INTERNAL or RESOURCE_EXHAUSTED) ends the generation,
// and the other ranks get ABORTED.
//
// Errors: FAILED_PRECONDITION  a rank lacks libparamo_nccl.so, the driver or
//                              its GPU; the group remains usable
//         and those of Collective
Result<std::unique_ptr<Collective>> ConnectNccl(Group& group,
                                                NcclOptions options = {});

}  // namespace sdk
}  // namespace paramo
