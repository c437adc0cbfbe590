#include "server/store/disk/disk_room.h"

#include <sys/statvfs.h>

namespace paramo {

bool LeavesAsMuch(int fd, uint64_t bytes, uint64_t more) {
  struct statvfs disk;  // NOLINT: filled by the call
  return fstatvfs(fd, &disk) == 0 &&
         uint64_t{disk.f_bavail} * disk.f_frsize >= bytes + 2 * more;
}

}  // namespace paramo
