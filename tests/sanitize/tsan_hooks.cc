// Tells ThreadSanitizer how the distribution's gRPC and Abseil, which are not
// instrumented, hand our objects from one thread to another. Each function here
// replaces the library's function of the same name and then calls it.
#include <grpc/grpc.h>
#include <grpc/slice.h>
#include <sanitizer/tsan_interface.h>

#include <array>
#include <cstdint>
#include <memory>
#include <mutex>

#include "absl/status/status.h"
#include "absl/synchronization/notification.h"
#include "tests/sanitize/find_original.h"

namespace {

using paramo::FindOriginal;
using paramo::FindOriginalMethod;

grpc_event Acquire(grpc_event event) {
  if (event.type == GRPC_OP_COMPLETE) __tsan_acquire(event.tag);
  return event;
}

struct SliceOwner {
  void (*destroy)(void*);
  void* user_data;
};

void DestroySlice(void* pointer) {
  __tsan_acquire(pointer);
  const std::unique_ptr<SliceOwner> owner(static_cast<SliceOwner*>(pointer));
  owner->destroy(owner->user_data);
}

}  // namespace

// NOLINTBEGIN(readability-identifier-naming)

// The start of an operation happens before a queue returns its tag.
bool grpc_cq_begin_op(grpc_completion_queue* queue, void* tag) {
  static const auto original = FindOriginal(grpc_cq_begin_op);
  __tsan_release(tag);
  return original(queue, tag);
}

grpc_event grpc_completion_queue_next(grpc_completion_queue* cq,
                                      gpr_timespec deadline, void* reserved) {
  static const auto original = FindOriginal(grpc_completion_queue_next);
  return Acquire(original(cq, deadline, reserved));
}

// The creation of a slice happens before its bytes are freed.
grpc_slice grpc_slice_new_with_user_data(void* p, size_t len,
                                         void (*destroy)(void*),
                                         void* user_data) {
  static const auto original = FindOriginal(grpc_slice_new_with_user_data);
  auto* owner = new SliceOwner{destroy, user_data};
  __tsan_release(owner);
  return original(p, len, DestroySlice, owner);
}

struct grpc_closure;
struct grpc_fd;
[[gnu::weak]] int grpc_fd_wrapped_fd(grpc_fd* fd);  // Not all tests link gRPC.
extern "C" void __tsan_ignore_thread_begin();
extern "C" void __tsan_ignore_thread_end();
extern "C" void __sanitizer_syscall_pre_impl_close(long fd);

// gRPC closes the sockets that we accept, which tsan.supp hides. The next file
// with the same number would then race with accept4.
void grpc_fd_orphan(grpc_fd* fd, grpc_closure* on_done, int* release_fd,
                    const char* reason) {
  static const auto original = FindOriginal(grpc_fd_orphan);
  __tsan_ignore_thread_begin();
  __sanitizer_syscall_pre_impl_close(grpc_fd_wrapped_fd(fd));
  __tsan_ignore_thread_end();
  original(fd, on_done, release_fd, reason);
}

// Unit tests wait for notifications.
void absl::Notification::Notify() {
  static const auto original =
      FindOriginalMethod<void(Notification*)>(&Notification::Notify);
  __tsan_release(&notified_yet_);
  original(this);
}

void absl::Notification::WaitForNotification() const {
  static const auto original = FindOriginalMethod<void(const Notification*)>(
      &Notification::WaitForNotification);
  original(this);
  static_cast<void>(HasBeenNotified());  // An instrumented acquire load.
}

bool absl::Notification::WaitForNotificationWithTimeout(
    Duration timeout) const {
  static const auto original =
      FindOriginalMethod<bool(const Notification*, Duration)>(
          &Notification::WaitForNotificationWithTimeout);
  return original(this, timeout) && HasBeenNotified();
}

// All uses of a shared status happen before its last reference is dropped. The
// locks are many, so that they rarely order unrelated threads.
#if ABSL_LTS_RELEASE_VERSION < 20240116
void absl::Status::UnrefNonInlined(uintptr_t rep) {
  static const auto original = FindOriginal(UnrefNonInlined);
  static std::array<std::mutex, 1021> locks;
  const std::lock_guard lock(locks[rep % locks.size()]);
  original(rep);
}
#endif

// NOLINTEND(readability-identifier-naming)
