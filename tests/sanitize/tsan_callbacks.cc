// Tells ThreadSanitizer how gRPC's callback API, which the coordinator uses,
// orders the steps of a call. Half of that code is inline, and so instrumented.
#include <grpcpp/support/server_callback.h>
#include <sanitizer/tsan_interface.h>

#include <thread>

#include "absl/synchronization/mutex.h"
#include "tests/sanitize/find_original.h"

// The linker defines these bounds of the program's code.
extern "C" char __executable_start[], etext[];

namespace {

using paramo::FindOriginalMethod;

bool IsInProgram(const void* code) {
  return code >= __executable_start && code < etext;
}

}  // namespace

// A reactor's inline code uses this lock. The library's own locks stay
// invisible, because they would order unrelated threads and so hide races.
void absl::Mutex::Lock() ABSL_NO_THREAD_SAFETY_ANALYSIS {
  static const auto original = FindOriginalMethod<void(Mutex*)>(&Mutex::Lock);
  original(this);
  if (IsInProgram(__builtin_return_address(0))) __tsan_acquire(this);
}

void absl::Mutex::Unlock() ABSL_NO_THREAD_SAFETY_ANALYSIS {
  static const auto original = FindOriginalMethod<void(Mutex*)>(&Mutex::Unlock);
  if (IsInProgram(__builtin_return_address(0))) __tsan_release(this);
  original(this);
}

// The library may drop a call's last reference, and ends the call on its
// executor. The sanitizer sees neither, but it sees the start of a thread.
void grpc::internal::ServerCallbackCall::ScheduleOnDone(bool inline_ondone) {
  __tsan_acquire(&callbacks_outstanding_);
  if (inline_ondone) {
    CallOnDone();
  } else {
    std::thread([this] { CallOnDone(); }).detach();
  }
}
