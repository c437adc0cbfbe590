#include "server/store/round_file.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <climits>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "server/store/disk/disk_room.h"

namespace paramo {

// Whatever one push brings fits.
static_assert(kPushBytesMax <= RoundFile::kChunkBytes);

absl::StatusOr<std::unique_ptr<RoundFile>> RoundFile::Open(
    const std::string& data_dir, uint64_t bytes_max) {
  const std::string path = absl::StrCat(data_dir, "/rounds");
  const int fd =
      open(path.c_str(), O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
  if (fd < 0) return ErrnoStatus(errno, absl::StrCat("opening ", path));
  unlink(path.c_str());
  const size_t chunks = std::max<size_t>(bytes_max / kChunkBytes, 1);
  void* memory = mmap(nullptr, chunks * kChunkBytes, PROT_READ | PROT_WRITE,
                      MAP_SHARED, fd, 0);
  if (memory == MAP_FAILED) {
    const absl::Status failed =
        ErrnoStatus(errno, absl::StrCat("mapping ", path));
    close(fd);
    return failed;
  }
  return std::unique_ptr<RoundFile>(
      new RoundFile(fd, static_cast<uint8_t*>(memory), chunks));
}

RoundFile::~RoundFile() {
  munmap(memory_, chunks_max_ * kChunkBytes);
  close(fd_);
}

std::shared_ptr<uint8_t[]> RoundFile::Allocate(size_t bytes) {
  PARAMO_CHECK(bytes <= kChunkBytes);
  MutexLock lock(mu_);
  if (bytes > kChunkBytes - used_ && !NextChunk()) return nullptr;
  const size_t chunk = chunk_;
  uint8_t* at = memory_ + chunk * kChunkBytes + used_;
  used_ += (bytes + 7) & ~size_t{7};
  ++held_[chunk];
  return {at, [this, chunk](uint8_t*) { Release(chunk); }};
}

bool RoundFile::Write(const uint8_t* at, absl::Span<const iovec> pieces) const {
  for (size_t first = 0; first < pieces.size(); first += IOV_MAX) {
    const absl::Span<const iovec> some = pieces.subspan(first, IOV_MAX);
    size_t bytes = 0;
    for (const iovec& piece : some) bytes += piece.iov_len;
    const ssize_t written =
        pwritev(fd_, some.data(), static_cast<int>(some.size()), at - memory_);
    if (written != static_cast<ssize_t>(bytes)) return false;
    at += bytes;
  }
  return true;
}

bool RoundFile::HasRoom(size_t bytes) {
  MutexLock lock(mu_);
  return bytes <= kChunkBytes - used_ || FreeChunk() < held_.size() || Grow();
}

// One that nothing is held in; their number if there is none.
size_t RoundFile::FreeChunk() const {
  return std::find(held_.begin(), held_.end(), size_t{0}) - held_.begin();
}

bool RoundFile::NextChunk() {
  const size_t free = FreeChunk();
  if (free == held_.size() && !Grow()) return false;
  chunk_ = free;
  used_ = 0;
  return true;
}

bool RoundFile::MayGrow() const {
  return held_.size() < chunks_max_ &&
         LeavesAsMuch(fd_, held_.size() * kChunkBytes, kChunkBytes);
}

// Blocks of the disk are taken now, so that HasRoom sees a full disk.
bool RoundFile::Grow() {
  if (!MayGrow()) return false;
  const auto end = static_cast<off_t>(held_.size() * kChunkBytes);
  if (posix_fallocate(fd_, end, kChunkBytes) != 0) {
    // Under a quota, the failed call may have taken all that was left.
    while (ftruncate(fd_, end) != 0 && errno == EINTR) {
    }
    return false;
  }
  held_.push_back(0);
  return true;
}

void RoundFile::Release(size_t chunk) {
  {
    MutexLock lock(mu_);
    if (--held_[chunk] > 0) return;
    if (chunk == chunk_) used_ = 0;
  }
  // Its pages are the file's alone from now on. Whoever fills it already finds
  // them again.
  madvise(memory_ + chunk * kChunkBytes, kChunkBytes, MADV_DONTNEED);
}

}  // namespace paramo
