#include <fcntl.h>
#include <linux/magic.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <system_error>

#include "absl/strings/cord.h"
#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/private_directory.h"
#include "common/base/status.h"
#include "server/log/disk.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

constexpr size_t kPiecesMax = 1024;  // IOV_MAX of Linux

// The disk begins with what is in the kernel's cache as soon as it is so much,
// so that little is left to do when Sync is called: everybody waits for that.
constexpr uint64_t kWriteBackBytes = uint64_t{1} << 20;

// Each write past the kernel's cache waits for the disk, so it has to be worth
// one.
constexpr size_t kDirectBytesMin = size_t{64} << 10;

// The payload that tells a full disk from other RESOURCE_EXHAUSTED errors, such
// as too many open files.
constexpr absl::string_view kDiskFullUrl = "paramo/disk-full";

std::string Join(const std::string& dir, const std::string& name) {
  return absl::StrCat(dir, "/", name);
}

absl::Status Failed(absl::string_view doing, const std::string& path) {
  return ErrnoStatus(errno, absl::StrCat(doing, " ", path));
}

// For operations that can be repeated when the disk has space again.
absl::Status WriteFailed(absl::string_view doing, const std::string& path) {
  const bool full = errno == ENOSPC || errno == EDQUOT;
  const absl::Status status = Failed(doing, path);
  return full ? DiskFullError(status.message()) : status;
}

// Takes the first `bytes` off the pieces.
std::vector<iovec> TakeFront(std::vector<iovec>& pieces, size_t bytes) {
  std::vector<iovec> front;
  size_t next = 0;
  while (next < pieces.size() && bytes >= pieces[next].iov_len) {
    bytes -= pieces[next].iov_len;
    front.push_back(pieces[next++]);
  }
  pieces.erase(pieces.begin(), pieces.begin() + static_cast<ptrdiff_t>(next));
  if (bytes == 0) return front;
  iovec& cut = pieces.front();
  front.push_back({cut.iov_base, bytes});
  cut = {static_cast<char*>(cut.iov_base) + bytes, cut.iov_len - bytes};
  return front;
}

// Whether the pieces lie within their pages in memory as they will in a file
// that ends at `offset`.
bool FitPages(absl::Span<const iovec> pieces, uint64_t offset) {
  for (const iovec& piece : pieces) {
    const auto address = reinterpret_cast<uintptr_t>(piece.iov_base);
    if (address % kLogPageBytes != offset % kLogPageBytes) return false;
    offset += piece.iov_len;
  }
  return true;
}

class PosixLogFile final : public LogFile {
 public:
  // `direct`: the same file, opened with O_DIRECT; -1 when it cannot be.
  // `reused`: it has pages already.
  PosixLogFile(std::string path, int fd, int direct = -1, bool reused = false)
      : path_(std::move(path)), fd_(fd), direct_(direct), reused_(reused) {}
  ~PosixLogFile() override {
    close(fd_);
    if (direct_ >= 0) close(direct_);
  }

  // Whole pages go from here to the disk, without a copy in the kernel's cache:
  // a new page there costs more than what is copied to it. The bytes before and
  // behind them share their pages with other batches.
  absl::Status Append(absl::Span<const iovec> pieces) override {
    std::vector<iovec> rest(pieces.begin(), pieces.end());
    if (size_ > appended_) TakeFront(rest, size_ - appended_);
    size_t bytes = 0;
    for (const iovec& piece : rest) bytes += piece.iov_len;
    const size_t before =
        (kLogPageBytes - size_ % kLogPageBytes) % kLogPageBytes;
    if (direct_ >= 0 && bytes >= before + kDirectBytesMin &&
        FitPages(rest, size_)) {
      const size_t whole = (bytes - before) / kLogPageBytes * kLogPageBytes;
      PARAMO_RETURN_IF_ERROR(Write(fd_, TakeFront(rest, before)));
      PARAMO_RETURN_IF_ERROR(Write(direct_, TakeFront(rest, whole)));
      cached_ -= whole;
    }
    PARAMO_RETURN_IF_ERROR(reused_ ? WritePages(std::move(rest))
                                   : Write(fd_, std::move(rest)));
    appended_ = size_;
    BeginWriteBack();
    return absl::OkStatus();
  }

  absl::Status Sync() override {
    if (fdatasync(fd_) == 0) return absl::OkStatus();
    return Failed("syncing", path_);
  }

  absl::Status Read(uint64_t offset, size_t size, void* out) const override {
    auto* to = static_cast<char*>(out);
    while (size > 0) {
      const ssize_t got = pread(fd_, to, size, static_cast<off_t>(offset));
      if (got < 0 && errno == EINTR) continue;
      if (got < 0) return Failed("reading", path_);
      if (got == 0) {
        return absl::DataLossError(
            absl::StrCat(path_, " ends at ", offset, ", before its records"));
      }
      to += got;
      offset += static_cast<uint64_t>(got);
      size -= static_cast<size_t>(got);
    }
    return absl::OkStatus();
  }

 private:
  // With zeros to the end of the page: of one that is written in part only the
  // kernel would have to read the rest first.
  absl::Status WritePages(std::vector<iovec> pieces) {
    static constexpr char kZeros[kLogPageBytes] = {};
    uint64_t end = size_;
    for (const iovec& piece : pieces) end += piece.iov_len;
    const size_t zeros = (kLogPageBytes - end % kLogPageBytes) % kLogPageBytes;
    pieces.push_back({const_cast<char*>(kZeros), zeros});
    const absl::Status status = Write(fd_, std::move(pieces));
    size_ = std::min(size_, end);
    return status;
  }

  absl::Status Write(int fd, std::vector<iovec> pieces) {
    while (!pieces.empty()) {
      const size_t count = std::min(pieces.size(), kPiecesMax);
      const ssize_t wrote = pwritev(fd, pieces.data(), static_cast<int>(count),
                                    static_cast<off_t>(size_));
      if (wrote >= 0) {
        // A full disk writes what fits first; the next call says why.
        TakeFront(pieces, static_cast<size_t>(wrote));
        size_ += static_cast<size_t>(wrote);
        cached_ += static_cast<size_t>(wrote);
      } else if (errno == EINVAL && fd != fd_) {
        fd = fd_;  // what is left does not fit the disk's own pages
      } else if (errno != EINTR) {
        return WriteFailed("appending to", path_);
      }
    }
    return absl::OkStatus();
  }

  // Promises nothing; an error shows in Sync.
  void BeginWriteBack() {
    if (cached_ < kWriteBackBytes) return;
    sync_file_range(fd_, 0, 0, SYNC_FILE_RANGE_WRITE);
    cached_ = 0;
  }

  const std::string path_;
  const int fd_;
  const int direct_;
  const bool reused_;
  // The appending thread's.
  uint64_t appended_ = 0;  // by the calls that succeeded
  uint64_t size_ = 0;      // the same, plus what a failed call wrote
  uint64_t cached_ = 0;  // written through the cache since the last write-back
};

// Faults all pages in, so that a bad sector is a Status here and not a SIGBUS
// in whoever reads the bytes. Kernels before 5.14 cannot.
absl::Status Populate(uint8_t* bytes, size_t size, const std::string& path) {
#ifdef MADV_POPULATE_READ
  constexpr int kPopulateRead = MADV_POPULATE_READ;
#else
  constexpr int kPopulateRead = 22;
#endif
  while (madvise(bytes, size, kPopulateRead) != 0) {
    if (errno == EINTR || errno == EAGAIN) continue;
    if (errno == EINVAL) break;
    return absl::DataLossError(
        absl::StrCat("the disk cannot read all of ", path,
                     "; restore it from a copy, or move the data directory "
                     "away and start empty"));
  }
  return absl::OkStatus();
}

class PosixLogDiskImpl final : public LogDisk {
 public:
  absl::Status MakeDirectory(const std::string& dir) override {
    std::error_code error;
    CreatePrivateDirectories(dir, error);
    if (!error) return absl::OkStatus();
    return ErrnoStatus(error.value(), absl::StrCat("making ", dir));
  }

  absl::StatusOr<std::vector<std::string>> List(
      const std::string& dir) override {
    std::vector<std::string> names;
    std::error_code error;
    for (fs::directory_iterator entry(dir, error), end; !error && entry != end;
         entry.increment(error)) {
      names.push_back(entry->path().filename().string());
    }
    if (!error) return names;
    return ErrnoStatus(error.value(), absl::StrCat("listing ", dir));
  }

  absl::StatusOr<std::unique_ptr<LogFile>> Create(
      const std::string& dir, const std::string& name) override {
    return OpenToWrite(Join(dir, name), O_CREAT | O_EXCL);
  }

  absl::StatusOr<std::unique_ptr<LogFile>> Reuse(
      const std::string& dir, const std::string& name) override {
    return OpenToWrite(Join(dir, name), 0);
  }

  absl::StatusOr<std::unique_ptr<LogFile>> Open(
      const std::string& dir, const std::string& name) override {
    const std::string path = Join(dir, name);
    const int fd = open(path.c_str(), O_RDONLY | O_CLOEXEC);
    if (fd < 0) return Failed("opening", path);
    return std::make_unique<PosixLogFile>(path, fd);
  }

  absl::StatusOr<LogFileBytes> Map(const std::string& dir,
                                   const std::string& name,
                                   uint64_t bytes_max) override {
    const std::string path = Join(dir, name);
    const int fd = open(path.c_str(), O_RDONLY | O_CLOEXEC);
    if (fd < 0) return Failed("opening", path);
    auto bytes = MapFd(fd, path, bytes_max);
    close(fd);
    return bytes;
  }

  absl::StatusOr<LogMemory> MapShared(const std::string& dir,
                                      const std::string& name,
                                      size_t size) override {
    const std::string path = Join(dir, name);
    const int fd = open(path.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0644);
    if (fd < 0) return Failed("opening", path);
    const off_t before = lseek(fd, 0, SEEK_END);
    auto memory = MapSharedFd(fd, path, size);
    // What was there may be nowhere else. A new file has nothing yet, and what
    // has no space on the disk would end the process when it is touched.
    if (!memory.ok() && before == 0) {
      unlink(path.c_str());
    } else if (!memory.ok() && ftruncate(fd, before) != 0) {
      LogWarning("%s may be larger than before", path);
    }
    close(fd);
    return memory;
  }

  // FS_NOCOW_FL is no remedy. A snapshot overrides it, and page faults ignore
  // it in kernels without Linux commit 6599716de2d6, of July 2025.
  bool CopiesOnWrite(const std::string& dir) override {
    struct statfs disk = {};
    return statfs(dir.c_str(), &disk) == 0 && disk.f_type == BTRFS_SUPER_MAGIC;
  }

  bool HasKernelFiles() const override { return true; }

  absl::Status Rename(const std::string& dir, const std::string& from,
                      const std::string& to) override {
    if (std::rename(Join(dir, from).c_str(), Join(dir, to).c_str()) == 0) {
      return absl::OkStatus();
    }
    return WriteFailed("renaming", Join(dir, from));
  }

  absl::Status Remove(const std::string& dir,
                      const std::string& name) override {
    if (unlink(Join(dir, name).c_str()) == 0) return absl::OkStatus();
    return Failed("removing", Join(dir, name));
  }

  absl::Status SyncDirectory(const std::string& dir) override {
    const int fd = open(dir.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) return Failed("opening", dir);
    const PosixLogFile file(dir, fd);
    if (fsync(fd) == 0) return absl::OkStatus();
    return Failed("syncing", dir);
  }

 private:
  static absl::StatusOr<std::unique_ptr<LogFile>> OpenToWrite(
      const std::string& path, int how) {
    const int fd = open(path.c_str(), O_RDWR | O_CLOEXEC | how, 0644);
    if (fd < 0) return WriteFailed("opening", path);
    const int direct = open(path.c_str(), O_WRONLY | O_DIRECT | O_CLOEXEC);
    return std::make_unique<PosixLogFile>(path, fd, direct, how == 0);
  }

  static absl::StatusOr<LogFileBytes> MapFd(int fd, const std::string& path,
                                            uint64_t bytes_max) {
    struct stat about;
    if (fstat(fd, &about) != 0) return Failed("asking about", path);
    if (!S_ISREG(about.st_mode)) {
      return absl::FailedPreconditionError(
          absl::StrCat(path, " is not a regular file"));
    }
    LogFileBytes result;
    const size_t size =
        std::min(static_cast<uint64_t>(about.st_size), bytes_max);
    if (size == 0) return result;
    void* map = mmap(nullptr, size, PROT_READ, MAP_PRIVATE, fd, 0);
    if (map == MAP_FAILED) return Failed("mapping", path);
    auto* bytes = static_cast<uint8_t*>(map);
    result.bytes = {bytes, size};
    result.owner = std::shared_ptr<const void>(
        bytes, [size](uint8_t* mapped) { munmap(mapped, size); });
    PARAMO_RETURN_IF_ERROR(Populate(bytes, size, path));
    return result;
  }

  static absl::StatusOr<LogMemory> MapSharedFd(int fd, const std::string& path,
                                               size_t size) {
    struct stat about;
    if (fstat(fd, &about) != 0) return Failed("asking about", path);
    size = std::max(size, static_cast<size_t>(about.st_size));
    const auto length = static_cast<off_t>(size);
    if (ftruncate(fd, length) != 0) return Failed("sizing", path);
    int error = EINTR;  // what some file systems answer when a signal comes
    while (error == EINTR) error = posix_fallocate(fd, 0, length);
    if (error != 0) {
      return ErrnoStatus(error, absl::StrCat("making room for ", path));
    }
    void* map = mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (map == MAP_FAILED) return Failed("mapping", path);
    auto* bytes = static_cast<uint8_t*>(map);
    return LogMemory{{bytes, size},
                     std::shared_ptr<void>(bytes, [size](uint8_t* mapped) {
                       munmap(mapped, size);
                     })};
  }
};

}  // namespace

absl::Status DiskFullError(absl::string_view message) {
  absl::Status status = absl::ResourceExhaustedError(message);
  status.SetPayload(kDiskFullUrl, absl::Cord());
  return status;
}

bool IsDiskFull(const absl::Status& status) {
  return status.GetPayload(kDiskFullUrl).has_value();
}

LogDisk& PosixLogDisk() {
  static PosixLogDiskImpl disk;  // without state
  return disk;
}

std::string KernelBootId() {
  std::ifstream in("/proc/sys/kernel/random/boot_id");
  std::string id;
  std::getline(in, id);
  return id.empty() ? "unknown" : id;
}

}  // namespace paramo
