#include "common/store/pages/read_queue.h"

#include <fcntl.h>
#include <linux/aio_abi.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <span>

#include "common/base/check.h"
#include "common/base/status.h"

namespace paramo {
namespace {

void ReadBlocking(FileRead& read) {
  read.bytes_read = std::max<ssize_t>(
      0, pread(read.fd, read.buffer.data(), read.buffer.size(), read.offset));
}

// A cached page costs one system call. The kernel loads the others in the
// background until Wait copies them.
class CachedReadQueue final : public ReadQueue {
 public:
  void Start(std::span<FileRead> reads) override {
    if (reads.size() == 1) return;
    for (FileRead& read : reads) {
      if (TryReadCached(read)) continue;
      posix_fadvise(read.fd, read.offset, read.buffer.size(),
                    POSIX_FADV_WILLNEED);
    }
  }

  void Wait(std::span<FileRead> reads) override {
    for (FileRead& read : reads) {
      if (read.bytes_read < read.buffer.size()) ReadBlocking(read);
    }
  }

 private:
  bool TryReadCached(FileRead& read) {
    if (!has_nowait_) return false;
    const iovec buffer = {read.buffer.data(), read.buffer.size()};
    const ssize_t bytes = preadv2(read.fd, &buffer, 1, read.offset, RWF_NOWAIT);
    if (bytes < 0 && errno == EOPNOTSUPP) has_nowait_ = false;
    read.bytes_read = std::max<ssize_t>(0, bytes);
    return read.bytes_read == read.buffer.size();
  }

  bool has_nowait_ = true;  // tmpfs, for example, does not
};

// One submission and one wake-up serve all reads, which takes a tenth of the
// CPU time of separate reads.
class DirectReadQueue final : public ReadQueue {
 public:
  explicit DirectReadQueue(aio_context_t context) : context_(context) {}
  ~DirectReadQueue() override { syscall(SYS_io_destroy, context_); }
  DirectReadQueue(const DirectReadQueue&) = delete;
  DirectReadQueue& operator=(const DirectReadQueue&) = delete;

  void Start(std::span<FileRead> reads) override {
    PARAMO_CHECK(reads.size() <= kReadsInFlightMax);
    std::array<iocb*, kReadsInFlightMax> list{};
    for (size_t i = 0; i < reads.size(); ++i) {
      iocb& request = requests_[i];
      request.aio_data = i;
      request.aio_lio_opcode = IOCB_CMD_PREAD;
      request.aio_fildes = reads[i].fd;
      request.aio_buf = reinterpret_cast<uintptr_t>(reads[i].buffer.data());
      request.aio_nbytes = reads[i].buffer.size();
      request.aio_offset = reads[i].offset;
      list[i] = &request;
    }
    started_ = std::max<int64_t>(
        0, syscall(SYS_io_submit, context_, reads.size(), list.data()));
  }

  void Wait(std::span<FileRead> reads) override {
    for (FileRead& refused : reads.subspan(started_)) ReadBlocking(refused);
    while (started_ > 0) {
      const int64_t done = syscall(SYS_io_getevents, context_, started_,
                                   started_, events_.data(), nullptr);
      if (done < 0 && errno == EINTR) continue;
      PARAMO_CHECK(done >= 0);  // only invalid arguments remain
      for (const io_event& event : std::span(events_).first(done)) {
        reads[event.data].bytes_read = std::max<int64_t>(0, event.res);
      }
      started_ -= done;
    }
  }

 private:
  const aio_context_t context_;
  std::array<iocb, kReadsInFlightMax> requests_{};
  std::array<io_event, kReadsInFlightMax> events_{};
  int64_t started_ = 0;
};

}  // namespace

std::unique_ptr<ReadQueue> MakeCachedReadQueue() {
  return std::make_unique<CachedReadQueue>();
}

absl::StatusOr<std::unique_ptr<ReadQueue>> MakeDirectReadQueue() {
  aio_context_t context = 0;
  if (syscall(SYS_io_setup, kReadsInFlightMax, &context) != 0) {
    return ErrnoStatus(errno, "setting up asynchronous reads (io_setup)");
  }
  return std::make_unique<DirectReadQueue>(context);
}

}  // namespace paramo
