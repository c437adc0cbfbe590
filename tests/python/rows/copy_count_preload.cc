// An LD_PRELOAD library that counts the bytes that a process copies and clears.
// The file $COPY_COUNT_FILE holds the counts, as in `Counts`.
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <cstdlib>

namespace {

struct Counts {
  std::atomic<uint64_t> copied;
  std::atomic<uint64_t> copied_by_main_thread;
  std::atomic<uint64_t> cleared;
};

Counts* counts = nullptr;  // null while the process starts
thread_local bool is_main_thread = false;

[[gnu::constructor]] void MapCounts() {
  const char* path = getenv("COPY_COUNT_FILE");
  const int file = path == nullptr ? -1 : open(path, O_RDWR | O_CLOEXEC);
  void* memory = mmap(nullptr, sizeof(Counts), PROT_READ | PROT_WRITE,
                      MAP_SHARED, file, 0);
  if (memory == MAP_FAILED) abort();
  close(file);
  counts = static_cast<Counts*>(memory);
  is_main_thread = true;
}

template <typename Function>
Function* Real(const char* name) {
  return reinterpret_cast<Function*>(dlsym(RTLD_NEXT, name));
}

}  // namespace

// NOLINTBEGIN(readability-identifier-naming)
extern "C" void* memmove(void* to, const void* from, size_t bytes) {
  static auto* const real = Real<decltype(memmove)>("memmove");
  if (counts != nullptr) {
    counts->copied += bytes;
    if (is_main_thread) counts->copied_by_main_thread += bytes;
  }
  return real(to, from, bytes);
}

extern "C" void* memcpy(void* to, const void* from, size_t bytes) {
  return memmove(to, from, bytes);
}

extern "C" void* memset(void* to, int value, size_t bytes) {
  static auto* const real = Real<decltype(memset)>("memset");
  if (counts != nullptr) counts->cleared += bytes;
  return real(to, value, bytes);
}
// NOLINTEND(readability-identifier-naming)
