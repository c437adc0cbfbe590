#include "common/base/reserved_space.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <vector>

#include "common/base/random.h"

namespace paramo {
namespace {

constexpr uint64_t kReserveStepBytesMin = uint64_t{64} << 10;
constexpr uint64_t kReserveStepBytesMax = uint64_t{16} << 20;

bool MeansNoSpace(int error) { return error == ENOSPC || error == EDQUOT; }

bool OccupiesAtLeast(int fd, uint64_t bytes) {
  constexpr uint64_t kStatBlockBytes = 512;
  struct stat file = {};
  return fstat(fd, &file) == 0 &&
         static_cast<uint64_t>(file.st_blocks) * kStatBlockBytes >= bytes;
}

}  // namespace

bool ReservedSpace::GrowTo(uint64_t bytes) {
  int error = file_.valid() ? 0 : CreateFile();
  uint64_t step = kReserveStepBytesMax;
  while (error == 0 && bytes_ < bytes) {
    step = std::min(step, bytes - bytes_);
    error = Extend(step);
    if (error == 0) {
      bytes_ += step;
    } else if (error == EINTR) {
      error = 0;
    } else if (MeansNoSpace(error) && step > kReserveStepBytesMin) {
      // The failed step may have taken a part.
      step /= 2;
      if (ftruncate(file_.get(), static_cast<off_t>(bytes_)) == 0) error = 0;
    }
  }
  if (error != 0 && !MeansNoSpace(error)) ShrinkTo(0);
  return !MeansNoSpace(error);
}

void ReservedSpace::ShrinkTo(uint64_t bytes) {
  bytes_ = std::min(bytes_, bytes);
  if (bytes_ > 0 && ftruncate(file_.get(), static_cast<off_t>(bytes_)) == 0) {
    return;
  }
  // Closing an unlinked file frees it and cannot fail for lack of space.
  file_ = Descriptor();
  bytes_ = 0;
}

int ReservedSpace::CreateFile() {
  std::string path = dir_ + "/reserve-XXXXXX";
  const int fd = mkostemp(path.data(), O_CLOEXEC);
  if (fd < 0) return errno;
  file_ = Descriptor(fd);
  unlink(path.c_str());
  return 0;
}

int ReservedSpace::Extend(uint64_t more) {
  if (fallocate_reserves_) {
    const int result =
        fallocate(file_.get(), /*mode=*/0, static_cast<off_t>(bytes_),
                  static_cast<off_t>(more));
    if (result != 0 && errno != EOPNOTSUPP) return errno;
    if (result == 0 && OccupiesAtLeast(file_.get(), bytes_ + more)) return 0;
    fallocate_reserves_ = false;
  }
  return WriteNoise(more);
}

int ReservedSpace::WriteNoise(uint64_t more) const {
  BitGen random(MakeRandomId());
  std::vector<uint64_t> noise(kReserveStepBytesMin / sizeof(uint64_t));
  for (uint64_t done = 0; done < more;) {
    for (uint64_t& word : noise) word = random.Next();
    const ssize_t written = pwrite(file_.get(), noise.data(),
                                   std::min(kReserveStepBytesMin, more - done),
                                   static_cast<off_t>(bytes_ + done));
    if (written < 0) return errno;
    done += static_cast<uint64_t>(written);
  }
  // Some file systems allocate the blocks only now.
  return fdatasync(file_.get()) == 0 ? 0 : errno;
}

}  // namespace paramo
