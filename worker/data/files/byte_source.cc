#include "worker/data/files/byte_source.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "worker/data/files/s3_reader.h"

namespace paramo {

absl::StatusOr<std::unique_ptr<ByteSource>> ByteSource::Open(
    const DataFile& file) {
  std::unique_ptr<ByteSource> source(new ByteSource(file));
  if (source->remote()) return source;
  const int descriptor = ::open(file.path.c_str(), O_RDONLY | O_CLOEXEC);
  source->descriptor_ = Descriptor(descriptor);
  struct stat info = {};
  if (descriptor < 0 || ::fstat(descriptor, &info) != 0) {
    return ErrnoStatus(errno, "opening " + file.path);
  }
  source->pipe_ = !S_ISREG(info.st_mode);
  if (!source->pipe_) PARAMO_RETURN_IF_ERROR(source->CheckSize(info.st_size));
  return source;
}

absl::StatusOr<std::unique_ptr<ByteSource>> ByteSource::Open(
    const std::string& path) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, FindDataFiles(path));
  if (files.size() > 1 || files[0].path.starts_with(path + "/") ||
      path.ends_with('/')) {
    return absl::InvalidArgumentError(path + ": is a folder; give one file");
  }
  return Open(files[0]);
}

absl::StatusOr<size_t> ByteSource::Read(uint64_t offset, std::span<char> out) {
  PARAMO_ASSIGN_OR_RETURN(const size_t got, remote() ? ReadRemote(offset, out)
                                                     : ReadLocal(offset, out));
  bytes_read_ += got;
  return got;
}

absl::StatusOr<size_t> ByteSource::ReadLocal(uint64_t offset,
                                             std::span<char> out) {
  size_t done = 0;
  while (done < out.size()) {
    const std::span<char> rest = out.subspan(done);
    const ssize_t got =
        pipe_ ? ::read(descriptor_.get(), rest.data(), rest.size())
              : ::pread(descriptor_.get(), rest.data(), rest.size(),
                        static_cast<off_t>(offset + done));
    if (got < 0 && errno == EINTR) continue;
    if (got < 0) return ErrnoStatus(errno, "reading " + path());
    if (got == 0 && offset + done < size()) return CheckSize(offset + done);
    if (got == 0) break;
    done += got;
    if (pipe_) break;
  }
  return done;
}

bool ByteSource::AwaitInput(absl::Duration timeout) const {
  pollfd event = {descriptor_.get(), POLLIN, 0};
  const timespec wait = absl::ToTimespec(timeout);
  return ::ppoll(&event, 1, &wait, nullptr) > 0;
}

absl::StatusOr<size_t> ByteSource::ReadRemote(uint64_t offset,
                                              std::span<char> out) {
  if (offset >= size() || out.empty()) return 0;
  const size_t bytes = std::min<uint64_t>(out.size(), size() - offset);
  PARAMO_RETURN_IF_ERROR(file_.s3->Read(
      {path(), size(), offset, offset + bytes}, out.first(bytes)));
  return bytes;
}

absl::Status ByteSource::CheckSize(uint64_t bytes) const {
  return CheckFileSize(path(), size(), bytes);
}

absl::Status CheckFileSize(const std::string& path, uint64_t listed_bytes,
                           uint64_t found_bytes) {
  if (found_bytes == listed_bytes) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      path, ": the file has changed; it had ", listed_bytes, " bytes and has ",
      found_bytes < listed_bytes ? "shrunk" : "grown",
      ". Keep data files unchanged while a job reads them"));
}

}  // namespace paramo
