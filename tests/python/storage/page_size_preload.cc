// An LD_PRELOAD library that imitates a kernel with pages of 64 KiB. Mappings
// start at such a page, and lengths are rounded up to whole pages. An address
// or offset that such a kernel would refuse aborts the process.
#include <dlfcn.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstdint>
#include <cstdio>
#include <cstdlib>

namespace {

constexpr size_t kSystemPageBytes = 64 << 10;

template <auto kFunction>
auto Original(const char* name) {
  return reinterpret_cast<decltype(kFunction)>(dlsym(RTLD_NEXT, name));
}

size_t PaddingOf(uintptr_t bytes) { return -bytes % kSystemPageBytes; }

// Returns the length that the kernel would use.
size_t WholePages(const void* start, size_t bytes, off_t offset = 0) {
  if (PaddingOf(reinterpret_cast<uintptr_t>(start) | offset) != 0) {
    dprintf(STDERR_FILENO, "page size: unaligned address or offset\n");
    std::abort();
  }
  return bytes + PaddingOf(bytes);
}

void* ReserveAligned(size_t bytes) {
  auto* start = static_cast<char*>(
      Original<&mmap>("mmap")(nullptr, bytes + kSystemPageBytes, PROT_NONE,
                              MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
  if (start == MAP_FAILED) std::abort();
  return start + PaddingOf(reinterpret_cast<uintptr_t>(start));
}

// A server releases free memory only above 87% of its limit, here 256 MiB.
[[gnu::constructor]] void TakeBallast() {
  (void)mmap(nullptr, 224 << 20, PROT_READ | PROT_WRITE,
             MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0);
}

}  // namespace

// NOLINTBEGIN(readability-*,google-runtime-int): as in the C library.
extern "C" {

int getpagesize() { return kSystemPageBytes; }

long sysconf(int name) {
  const auto original = Original<&sysconf>("sysconf");
  if (name == _SC_PHYS_PAGES) {
    return original(name) * original(_SC_PAGESIZE) / getpagesize();
  }
  return name == _SC_PAGESIZE ? getpagesize() : original(name);
}

void* mmap(void* start, size_t bytes, int access, int flags, int fd,
           off_t offset) {
  bytes = WholePages(start, bytes, offset);
  if ((flags & MAP_FIXED) == 0) start = ReserveAligned(bytes);
  return Original<&mmap>("mmap")(start, bytes, access, flags | MAP_FIXED, fd,
                                 offset);
}

int munmap(void* start, size_t bytes) {
  return Original<&munmap>("munmap")(start, WholePages(start, bytes));
}

int mprotect(void* start, size_t bytes, int access) {
  return Original<&mprotect>("mprotect")(start, WholePages(start, bytes),
                                         access);
}

int madvise(void* start, size_t bytes, int advice) {
  const size_t rounded = WholePages(start, bytes);
  if (advice == MADV_DONTNEED) dprintf(STDERR_FILENO, "page size: released\n");
  // The real kernel cannot read beyond the last small page of a file.
  return Original<&madvise>("madvise")(
      start, advice == MADV_POPULATE_READ ? bytes : rounded, advice);
}

}  // extern "C"
// NOLINTEND(readability-*,google-runtime-int)
