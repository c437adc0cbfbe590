// Nonblocking NCCL communicators whose ranks are threads of one process.
#include <nccl.h>

#include <algorithm>
#include <atomic>
#include <cstring>
#include <deque>
#include <map>
#include <memory>
#include <utility>
#include <vector>

#include "common/base/check.h"
#include "tests/device/emulator.h"

namespace paramo::emulator {

using Bytes = std::vector<uint8_t>;

struct World {
  int joined = 0;
  std::map<std::pair<int, int>, std::deque<Bytes>> messages;  // by (from, to)
};

// Unlike a std::thread::id, the number is not reused after the thread exits.
uint64_t ThreadNumber() {
  static std::atomic<uint64_t> threads = 0;
  thread_local const uint64_t number = ++threads;
  return number;
}

}  // namespace paramo::emulator

struct ncclComm {
  paramo::emulator::World& world;
  int rank, size;
  // A call reaches its stream on the second poll of the communicator.
  std::function<cudaError_t()> pending = [] { return cudaSuccess; };
  int polls = 0;
  bool has_exchanged = false;
  // Queued work refers to this weakly, and does nothing after an abort.
  std::shared_ptr<bool> alive = std::make_shared<bool>();
  uint64_t thread = paramo::emulator::ThreadNumber();
};

namespace paramo::emulator {
namespace {

std::deque<World> worlds;
std::map<int, ncclResult_t> transport_errors;  // by rank

// Before NCCL 2.27, a nonblocking communicator points at thread-local state of
// its previous caller. A call from another thread leaks or uses freed memory.
void CheckThread(ncclComm_t comm) {
  PARAMO_CHECK(comm->thread == ThreadNumber());
}

template <typename Visitor>
auto WithType(ncclDataType_t type, Visitor visit) {
  if (type == ncclFloat32) return visit(float{});
  if (type == ncclFloat64) return visit(double{});
  if (type == ncclInt32) return visit(int32_t{});
  if (type == ncclInt64) return visit(int64_t{});
  return visit(uint8_t{});
}

size_t BytesOf(size_t count, ncclDataType_t type) {
  return count * WithType(type, [](auto zero) { return sizeof(zero); });
}

struct Ranks {
  int begin = 0, end = 0;
};
using Consume = std::function<void(const Bytes& received)>;

// Sends `input` to some ranks, and consumes the concatenated inputs of some.
ncclResult_t Exchange(ncclComm_t comm, cudaStream_t stream, const void* input,
                      size_t bytes, Ranks to, Ranks from, Consume consume) {
  const auto lock = Lock();
  CheckThread(comm);
  if (InjectFailure()) return ncclSystemError;
  if (comm->pending || !OnCurrentGpu(input, bytes)) return ncclInvalidArgument;
  auto work = [=, alive = std::weak_ptr(comm->alive),
               received = Bytes()]() mutable {
    if (alive.expired()) return true;
    auto& messages = comm->world.messages;
    const auto* data = static_cast<const uint8_t*>(input);
    for (; to.begin < to.end; ++to.begin) {
      messages[{comm->rank, to.begin}].emplace_back(data, data + bytes);
    }
    for (; from.begin < from.end; ++from.begin) {
      std::deque<Bytes>& queue = messages[{from.begin, comm->rank}];
      if (queue.empty() || queue[0].size() != bytes) return false;
      received.insert(received.end(), queue[0].begin(), queue[0].end());
      queue.pop_front();
    }
    consume(received);
    return true;
  };
  comm->pending = [=] { return Enqueue(stream, work); };
  comm->polls = 0;
  comm->has_exchanged = true;
  return ncclInProgress;
}

Consume CopyTo(void* out) {
  return [out](const Bytes& received) {
    std::copy(received.begin(), received.end(), static_cast<uint8_t*>(out));
  };
}

// Reduces elements [first, first + count) of every rank's input.
Consume ReduceTo(void* out, size_t first, size_t count, ncclDataType_t type,
                 ncclRedOp_t op, int ranks) {
  return [=](const Bytes& received) {
    WithType(type, [&]<typename T>(T) {
      const T* in = reinterpret_cast<const T*>(received.data()) + first;
      const size_t stride = received.size() / sizeof(T) / ranks;
      for (size_t i = 0; i < count; ++i) {
        T x = in[i];
        for (int rank = 1; rank < ranks; ++rank) {
          const T y = in[rank * stride + i];
          x = op == ncclMin   ? std::min(x, y)
              : op == ncclMax ? std::max(x, y)
                              : x + y;
        }
        static_cast<T*>(out)[i] = op == ncclAvg ? x / ranks : x;
      }
    });
  };
}

}  // namespace

extern "C" {

// Makes all exchanges of `rank` fail with `error`, until that is ncclSuccess.
// Connecting still succeeds, because NCCL 2.22 and later open their transports
// only in the first collective.
void EmulatorBreakTransport(int rank, ncclResult_t error) {
  const auto lock = Lock();
  transport_errors[rank] = error;
}

const char* ncclGetErrorString(ncclResult_t) { return "emulated error"; }
const char* ncclGetLastError(ncclComm_t) { return ""; }

ncclResult_t ncclGetUniqueId(ncclUniqueId* id) {
  const auto lock = Lock();
  worlds.emplace_back();
  const size_t number = worlds.size();
  *id = {};
  std::memcpy(id, &number, sizeof(number));
  return InjectFailure() ? ncclSystemError : ncclSuccess;
}

ncclResult_t ncclCommInitRankConfig(ncclComm_t* out, int size, ncclUniqueId id,
                                    int rank, ncclConfig_t* config) {
  const auto lock = Lock();
  if (InjectFailure() || config->blocking != 0) return ncclSystemError;
  size_t number = 0;
  std::memcpy(&number, &id, sizeof(number));
  *out = new ncclComm{worlds.at(number - 1), rank, size};
  ++(*out)->world.joined;
  return ncclInProgress;
}

ncclResult_t ncclCommGetAsyncError(ncclComm_t comm, ncclResult_t* state) {
  const auto lock = Lock();
  CheckThread(comm);
  *state = ncclSuccess;
  if (!comm->pending) return ncclSuccess;
  if (comm->world.joined < comm->size || ++comm->polls < 2) {
    *state = ncclInProgress;
  } else if (const ncclResult_t error = transport_errors[comm->rank];
             comm->has_exchanged && error != ncclSuccess) {
    *state = error;
  } else if (InjectFailure() ||
             std::exchange(comm->pending, nullptr)() != cudaSuccess) {
    *state = ncclRemoteError;
  }
  return ncclSuccess;
}

ncclResult_t ncclCommAbort(ncclComm_t comm) {
  const auto lock = Lock();
  CheckThread(comm);
  delete comm;
  return ncclSuccess;
}

ncclResult_t ncclAllReduce(const void* in, void* out, size_t count,
                           ncclDataType_t type, ncclRedOp_t op, ncclComm_t comm,
                           cudaStream_t stream) {
  const Ranks all{0, comm->size};
  return Exchange(comm, stream, in, BytesOf(count, type), all, all,
                  ReduceTo(out, 0, count, type, op, all.end));
}

ncclResult_t ncclReduceScatter(const void* in, void* out, size_t count,
                               ncclDataType_t type, ncclRedOp_t op,
                               ncclComm_t comm, cudaStream_t stream) {
  const Ranks all{0, comm->size};
  return Exchange(comm, stream, in, BytesOf(count * all.end, type), all, all,
                  ReduceTo(out, comm->rank * count, count, type, op, all.end));
}

ncclResult_t ncclAllGather(const void* in, void* out, size_t count,
                           ncclDataType_t type, ncclComm_t comm,
                           cudaStream_t stream) {
  const Ranks all{0, comm->size};
  return Exchange(comm, stream, in, BytesOf(count, type), all, all,
                  CopyTo(out));
}

ncclResult_t ncclBroadcast(const void* in, void* out, size_t count,
                           ncclDataType_t type, int root, ncclComm_t comm,
                           cudaStream_t stream) {
  return Exchange(comm, stream, in, BytesOf(count, type),
                  {0, comm->rank == root ? comm->size : 0}, {root, root + 1},
                  CopyTo(out));
}

ncclResult_t ncclSend(const void* in, size_t count, ncclDataType_t type,
                      int peer, ncclComm_t comm, cudaStream_t stream) {
  return Exchange(comm, stream, in, BytesOf(count, type), {peer, peer + 1}, {},
                  CopyTo(nullptr));
}

ncclResult_t ncclRecv(void* out, size_t count, ncclDataType_t type, int peer,
                      ncclComm_t comm, cudaStream_t stream) {
  return Exchange(comm, stream, out, BytesOf(count, type), {}, {peer, peer + 1},
                  CopyTo(out));
}

}  // extern "C"
}  // namespace paramo::emulator
