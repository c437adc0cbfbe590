#include "server/log/exit_stamp.h"

#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>

#include "common/base/descriptor.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

struct StoredStamp {
  uint32_t futex = 0;  // the owner's thread id, then FUTEX_OWNER_DIED
  uint32_t check = 0;  // the complement of that id
};

struct RobustList {
  robust_list_head head;
  robust_list entry;
};

// Maps anonymous memory if `fd` is -1. Returns null after an error.
std::shared_ptr<void> MapStampMemory(int fd, size_t bytes) {
  const int flags = fd < 0 ? MAP_SHARED | MAP_ANONYMOUS : MAP_SHARED;
  void* memory = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, flags, fd, 0);
  if (memory == MAP_FAILED) return nullptr;
  return {memory, [bytes](void* mapped) { munmap(mapped, bytes); }};
}

}  // namespace

ExitStamp::State ExitStamp::Read(const std::string& path, size_t offset) {
  const Descriptor file(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  StoredStamp stored;
  if (!file.valid() ||
      pread(file.get(), &stored, sizeof(stored), offset) != sizeof(stored)) {
    return State::kAbsent;
  }
  if (stored.futex == FUTEX_OWNER_DIED) return State::kSet;
  const bool is_owned = stored.futex != 0 && stored.futex == ~stored.check;
  return is_owned ? State::kPending : State::kAbsent;
}

absl::StatusOr<std::unique_ptr<ExitStamp>> ExitStamp::Arm(
    const std::string& path, size_t offset) {
  const Descriptor file(open(path.c_str(), O_RDWR | O_CLOEXEC));
  if (!file.valid()) return ErrnoStatus(errno, "opening " + path);
  std::unique_ptr<ExitStamp> stamp(new ExitStamp());
  const uint32_t owner = stamp->StartOwner(file.get(), offset);
  if (owner == 0) {
    LogWarning(
        "this system cannot keep a robust futex in %s, so the next start may "
        "not notice that the volume has lost unsynced writes",
        path);
  }
  const StoredStamp stored = {owner, ~owner};
  if (pwrite(file.get(), &stored, sizeof(stored), offset) != sizeof(stored)) {
    return ErrnoStatus(errno, "writing " + path);
  }
  // The rest of the file may have many dirty pages, which need no sync.
  const int failed =
      stamp->file_ != nullptr
          ? msync(stamp->file_.get(), offset + sizeof(stored), MS_SYNC)
          : fdatasync(file.get());
  if (failed != 0) return ErrnoStatus(errno, "syncing " + path);
  return stamp;
}

ExitStamp::~ExitStamp() {
  {
    MutexLock lock(mu_);
    ending_ = true;
    changed_.NotifyAll();
  }
  if (owner_.joinable()) owner_.join();
}

uint32_t ExitStamp::StartOwner(int fd, size_t offset) {
  file_ = MapStampMemory(fd, offset + sizeof(StoredStamp));
  // The OOM killer may free private memory before the kernel reads the list.
  list_ = MapStampMemory(/*fd=*/-1, sizeof(RobustList));
  if (file_ == nullptr || list_ == nullptr) return 0;
  RobustList& list = *static_cast<RobustList*>(list_.get());
  list.head.list.next = &list.entry;
  list.entry.next = &list.head.list;
  list.head.futex_offset = reinterpret_cast<intptr_t>(file_.get()) +
                           static_cast<intptr_t>(offset) -
                           reinterpret_cast<intptr_t>(&list.entry);
  owner_ = std::thread([this] { RunOwner(); });
  pthread_setname_np(owner_.native_handle(), "log-stamp");
  MutexLock lock(mu_);
  while (!started_) changed_.Wait(mu_);
  return owner_id_;
}

// A thread has one robust list. This one replaces the C library's, which is
// safe because the thread locks no robust mutex.
void ExitStamp::RunOwner() {
  MutexLock lock(mu_);
  if (syscall(SYS_set_robust_list, list_.get(), sizeof(robust_list_head)) ==
      0) {
    owner_id_ = static_cast<uint32_t>(syscall(SYS_gettid));
  }
  started_ = true;
  changed_.NotifyAll();
  while (!ending_) changed_.Wait(mu_);
}

}  // namespace paramo
