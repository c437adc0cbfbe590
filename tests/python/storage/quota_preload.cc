// An LD_PRELOAD library that makes a small file system look like a quota on a
// large one: statvfs shows 100 GiB more, and ENOSPC becomes EDQUOT. With
// SPARSE_FALLOCATE defined, fallocate also reserves nothing, as on ZFS.
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>
#include <cstdlib>

namespace {

template <typename Result, typename... Arguments>
Result CallReal(const char* name, Arguments... arguments) {
  const auto real =
      reinterpret_cast<Result (*)(Arguments...)>(dlsym(RTLD_NEXT, name));
  const Result result = real(arguments...);
  if (result < 0 && errno == ENOSPC) errno = EDQUOT;
  return result;
}

int Enlarge(int result, struct statvfs* disk) {
  if (result != 0) return result;
  const uint64_t blocks = (uint64_t{100} << 30) / disk->f_frsize;
  disk->f_blocks += blocks;
  disk->f_bfree += blocks;
  disk->f_bavail += blocks;
  return 0;
}

}  // namespace

// NOLINTBEGIN(readability-*): the names are those of the C library.
extern "C" {

int statvfs(const char* path, struct statvfs* disk) noexcept {
  return Enlarge(CallReal<int>("statvfs", path, disk), disk);
}

int fstatvfs(int fd, struct statvfs* disk) noexcept {
  return Enlarge(CallReal<int>("fstatvfs", fd, disk), disk);
}

ssize_t write(int fd, const void* data, size_t bytes) {
  return CallReal<ssize_t>("write", fd, data, bytes);
}

ssize_t writev(int fd, const iovec* pieces, int count) {
  return CallReal<ssize_t>("writev", fd, pieces, count);
}

ssize_t pwrite(int fd, const void* data, size_t bytes, off_t offset) {
  return CallReal<ssize_t>("pwrite", fd, data, bytes, offset);
}

ssize_t pwritev(int fd, const iovec* pieces, int count, off_t offset) {
  return CallReal<ssize_t>("pwritev", fd, pieces, count, offset);
}

int fallocate(int fd, int mode, off_t offset, off_t bytes) {
#ifdef SPARSE_FALLOCATE
  if (mode == 0 && lseek(fd, 0, SEEK_END) < offset + bytes) {
    return ftruncate(fd, offset + bytes);
  }
  if (mode == 0 || mode == FALLOC_FL_KEEP_SIZE) return 0;
#endif
  return CallReal<int>("fallocate", fd, mode, offset, bytes);
}

int posix_fallocate(int fd, off_t offset, off_t bytes) {
  const int error = CallReal<int>("posix_fallocate", fd, offset, bytes);
  return error == ENOSPC ? EDQUOT : error;
}

}  // extern "C"
// NOLINTEND(readability-*)
