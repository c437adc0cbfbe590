// An LD_PRELOAD library that skips preallocation on a tmpfs with ample room.
//
// A server preallocates about 150 MiB when it starts. That is cheap on a disk,
// but a tmpfs takes and clears every page, which is half of the processor time
// of a short-lived cluster. Other programs, disks, small file systems and the
// memory of the shared-memory transport are not affected.
#include <fcntl.h>
#include <linux/magic.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>
#include <string_view>

namespace {

constexpr uint64_t kAmpleBytes = uint64_t{4} << 30;

// A memfd reports no blocks, so it never has ample room.
bool MayStaySparse(int fd) {
  const std::string_view program = program_invocation_short_name;
  struct statfs disk = {};
  return (program == "paramo-server" || program == "paramo-coordinator") &&
         fstatfs(fd, &disk) == 0 && disk.f_type == TMPFS_MAGIC &&
         disk.f_bavail * disk.f_bsize >= kAmpleBytes;
}

int Allocate(int fd, int mode, off_t offset, off_t bytes) {
  if ((mode & ~FALLOC_FL_KEEP_SIZE) == 0 && bytes > 0 && MayStaySparse(fd)) {
    // Allocating only the last byte gives the file the requested size.
    offset += bytes - 1;
    bytes = 1;
  }
  return static_cast<int>(syscall(SYS_fallocate, fd, mode, offset, bytes));
}

}  // namespace

extern "C" int fallocate(int fd, int mode, off_t offset, off_t len) {
  // Only ReservedSpace calls this on an unlinked file, and it would fill a
  // sparse file by writing. After this error it continues without a reserve.
  struct stat file = {};
  if (mode == 0 && MayStaySparse(fd) && fstat(fd, &file) == 0 &&
      file.st_nlink == 0) {
    errno = EPERM;
    return -1;
  }
  return Allocate(fd, mode, offset, len);
}

extern "C" int posix_fallocate(int fd, off_t offset, off_t len) {
  if (!MayStaySparse(fd)) return posix_fallocate64(fd, offset, len);
  return Allocate(fd, 0, offset, len) == 0 ? 0 : errno;
}
