#include "common/transport/tune.h"

#include <malloc.h>
#include <sys/resource.h>

#include <algorithm>
#include <cstdlib>

#include "absl/strings/string_view.h"
#include "absl/synchronization/mutex.h"
#include "common/transport/grpc_log.h"

namespace paramo {
namespace {

// The largest threshold glibc accepts on 64 bits (HEAP_MAX_SIZE / 2): blocks
// up to it come from the heap, and their pages are used again.
constexpr int kMapBytes = 32 << 20;

// Free memory at the top of a heap that is kept, and how much more than needed
// is taken at a time.
constexpr int kKeepBytes = 512 << 20;
constexpr int kGrowBytes = 16 << 20;

// Connections (kConnectionsMax) and the files of the stores, with room.
constexpr rlim_t kDescriptorsWanted = 65536;

// A shell allows 1024 and lets its processes ask for more.
void AllowDescriptors() {
  rlimit allowed = {};
  if (getrlimit(RLIMIT_NOFILE, &allowed) != 0) return;
  const rlim_t wanted = std::min(allowed.rlim_max, kDescriptorsWanted);
  if (allowed.rlim_cur >= wanted) return;
  allowed.rlim_cur = wanted;
  setrlimit(RLIMIT_NOFILE, &allowed);
}

}  // namespace

void KeepMemory() {
  mallopt(M_MMAP_THRESHOLD, kMapBytes);
  mallopt(M_TRIM_THRESHOLD, kKeepBytes);
  mallopt(M_TOP_PAD, kGrowBytes);
}

void TuneProcess() {
  AllowDescriptors();
  KeepMemory();
  RedirectGrpcLog();
  absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
}

void PollOwnConnections() {
  setenv("GRPC_POLL_STRATEGY", "poll", /*overwrite=*/0);
  // Nobody waits for a connection that is being made. By gRPC's own 5 s a
  // server found a coordinator that was back only after as long.
  setenv("GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS", "50", /*overwrite=*/0);
}

// Each connection of a loop adds about 1.5% to the cost of a small request.
size_t ConnectionsPerLoop() {
  const char* const strategy = std::getenv("GRPC_POLL_STRATEGY");
  return strategy != nullptr && absl::string_view(strategy) == "poll" ? 8 : 0;
}

}  // namespace paramo
