// The module paramo_nccl. It follows "Fault Tolerance" in the NCCL user guide:
// the communicator is nonblocking, and the thread that polls it also aborts it.
//
// Each communicator makes its NCCL calls on a thread of its own. Before NCCL
// 2.27, a nonblocking call leaves the communicator pointing at thread-local
// state of its caller, which a later call uses and only that thread releases.
#include <nccl.h>

#include <atomic>
#include <bit>
#include <chrono>
#include <future>
#include <thread>

#include "absl/functional/function_ref.h"
#include "common/cuda/communicator.h"
#include "common/cuda/dedicated_thread.h"
#include "common/cuda/runtime.h"

#define PARAMO_NCCL_RETURN(call) \
  PARAMO_RETURN_IF_ERROR(NcclStatus((call), #call))

namespace paramo {
namespace {

constexpr std::chrono::milliseconds kPollPeriod{1};

// Indexed by NcclCall::Type and NcclCall::Op.
constexpr ncclDataType_t kTypes[] = {ncclFloat32, ncclFloat64, ncclInt32,
                                     ncclInt64, ncclUint8};
constexpr ncclRedOp_t kOps[] = {ncclSum, ncclAvg, ncclMin, ncclMax};

absl::Status NcclStatus(ncclResult_t result, absl::string_view call) {
  if (result == ncclSuccess || result == ncclInProgress) {
    return absl::OkStatus();
  }
  absl::Status error = CallError(
      call,
      absl::StrCat(ncclGetErrorString(result), " ", ncclGetLastError(nullptr)),
      /*out_of_memory=*/false);
  // NCCL may notice a dead peer before its lease expires.
  return result == ncclRemoteError ? absl::AbortedError(error.message())
                                   : error;
}

class NcclCommunicator final : public Communicator {
 public:
  explicit NcclCommunicator(int ordinal) : ordinal_(ordinal) {}

  // ncclCommDestroy could wait for a dead peer.
  ~NcclCommunicator() override {
    const auto abort = [this] {
      Abort();
      return absl::OkStatus();
    };
    thread_.Start(abort).wait();
    if (stream_ != nullptr) cudaStreamDestroy(stream_);
  }

  absl::StatusOr<Id> CreateId() override {
    ncclUniqueId id;
    PARAMO_NCCL_RETURN(ncclGetUniqueId(&id));
    return std::bit_cast<Id>(id);
  }

  absl::Status Connect(const Id& id, int rank, int size,
                       const Poll& poll) override {
    return Communicate(poll, [&] {
      PARAMO_CUDA_RETURN(
          cudaStreamCreateWithFlags(&stream_, cudaStreamNonBlocking));
      ncclConfig_t config = NCCL_CONFIG_INITIALIZER;
      config.blocking = 0;
      PARAMO_NCCL_RETURN(ncclCommInitRankConfig(
          &comm_, size, std::bit_cast<ncclUniqueId>(id), rank, &config));
      return absl::OkStatus();
    });
  }

  absl::Status Prepare(const NcclCall& call) override {
    if (call.count == 0) return absl::OkStatus();
    return OnGpu([&] {
      PARAMO_RETURN_IF_ERROR(CheckMemory(call.input));
      if (call.output_bytes > 0) {
        PARAMO_RETURN_IF_ERROR(CheckMemory(call.output));
      }
      if (call.synchronize) PARAMO_CUDA_RETURN(cudaDeviceSynchronize());
      return scratch_.Reserve(call.output_bytes);
    });
  }

  absl::Status Run(const NcclCall& call, const Poll& poll) override {
    if (call.count == 0) return absl::OkStatus();
    return Communicate(poll, [&] { return NcclStatus(Enqueue(call), "NCCL"); });
  }

  absl::Status Commit(const NcclCall& call) override {
    if (call.output_bytes == 0) return absl::OkStatus();
    return OnGpu([&] {
      PARAMO_CUDA_RETURN(cudaMemcpyAsync(call.output, scratch_.data(),
                                         call.output_bytes,
                                         cudaMemcpyDeviceToDevice, stream_));
      PARAMO_CUDA_RETURN(cudaStreamSynchronize(stream_));
      return absl::OkStatus();
    });
  }

 private:
  // Restoring the thread's previous GPU, by default 0, would create a context
  // on it in every process.
  absl::Status OnGpu(absl::FunctionRef<absl::Status()> work) const {
    PARAMO_CUDA_RETURN(cudaSetDevice(ordinal_));
    return work();
  }

  // `poll` stays on the calling thread, where Python handles its signals.
  absl::Status Communicate(const Poll& poll,
                           absl::FunctionRef<absl::Status()> start) {
    return OnGpu([&] {
      std::atomic<bool> cancelled = false;  // sequentially consistent
      std::future<absl::Status> done = thread_.Start([&] {
        absl::Status status = OnGpu(start);
        if (status.ok()) status = Wait(cancelled);
        if (!status.ok()) Abort();
        return status;
      });
      absl::Status reason;
      while (reason.ok() &&
             done.wait_for(kPollPeriod) != std::future_status::ready) {
        reason = poll();
      }
      cancelled = true;
      reason.Update(done.get());
      return reason;
    });
  }

  // An operation is on the stream only once the state has left ncclInProgress.
  absl::Status Wait(const std::atomic<bool>& cancelled) {
    for (;;) {
      ncclResult_t state = ncclSuccess;
      PARAMO_NCCL_RETURN(ncclCommGetAsyncError(comm_, &state));
      PARAMO_RETURN_IF_ERROR(NcclStatus(state, "NCCL"));
      if (state == ncclSuccess) {
        const cudaError_t error = cudaStreamQuery(stream_);
        if (error != cudaErrorNotReady) {
          return CudaStatus(error, "cudaStreamQuery");
        }
      }
      if (cancelled) return absl::CancelledError();
      std::this_thread::yield();
    }
  }

  void Abort() {
    if (comm_ != nullptr) ncclCommAbort(std::exchange(comm_, nullptr));
  }

  absl::Status CheckMemory(const void* address) const {
    cudaPointerAttributes memory = {};
    if (address != nullptr) {
      PARAMO_CUDA_RETURN(cudaPointerGetAttributes(&memory, address));
    }
    if (memory.type == cudaMemoryTypeManaged ||
        (memory.type == cudaMemoryTypeDevice && memory.device == ordinal_)) {
      return absl::OkStatus();
    }
    return absl::InvalidArgumentError(
        absl::StrCat("an array is not in the memory of GPU ", ordinal_));
  }

  ncclResult_t Enqueue(const NcclCall& call) {
    const void* in = call.input;
    void* out = scratch_.data();
    const size_t n = call.count;
    const ncclDataType_t type = kTypes[call.type];
    const ncclRedOp_t op = kOps[call.op];
    const int peer = static_cast<int>(call.peer);
    switch (call.kind) {
      case NcclCall::kAllReduce:
        return ncclAllReduce(in, out, n, type, op, comm_, stream_);
      case NcclCall::kReduceScatter:
        return ncclReduceScatter(in, out, n, type, op, comm_, stream_);
      case NcclCall::kAllGather:
        return ncclAllGather(in, out, n, type, comm_, stream_);
      case NcclCall::kBroadcast:
        return ncclBroadcast(in, out, n, type, peer, comm_, stream_);
      case NcclCall::kSend:
        return ncclSend(in, n, type, peer, comm_, stream_);
      case NcclCall::kReceive:
        return ncclRecv(out, n, type, peer, comm_, stream_);
    }
    return ncclInvalidArgument;
  }

  const int ordinal_;
  cudaStream_t stream_ = nullptr;
  ncclComm_t comm_ = nullptr;
  DeviceBlock scratch_;
  DedicatedThread thread_{"nccl"};
};

}  // namespace

void ParamoOpenCommunicatorV2(
    int ordinal, absl::StatusOr<std::unique_ptr<Communicator>>* out) {
  if (const absl::Status status = CheckGpuExists(ordinal); !status.ok()) {
    *out = status;
  } else {
    *out = std::make_unique<NcclCommunicator>(ordinal);
  }
}

}  // namespace paramo
