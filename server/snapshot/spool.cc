#include "server/snapshot/spool.h"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>

#include "common/base/status.h"
#include "common/hash/crc32c.h"
#include "server/store/disk/disk_room.h"

namespace paramo {

absl::StatusOr<std::unique_ptr<Spool>> Spool::Open(
    const std::string& data_dir) {
  const std::string path = data_dir + "/snapshot-spool";
  Descriptor file(
      open(path.c_str(), O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600));
  if (!file.valid()) return ErrnoStatus(errno, path);
  unlink(path.c_str());
  return std::make_unique<Spool>(std::move(file));
}

absl::StatusOr<Spool::Extent> Spool::Append(absl::string_view bytes) {
  const Extent extent = {.offset = end_.fetch_add(bytes.size()),
                         .bytes = static_cast<uint32_t>(bytes.size()),
                         .crc32c = Crc32c(bytes.data(), bytes.size())};
  const ssize_t written =
      LeavesAsMuch(file_.get(), extent.offset, bytes.size())
          ? pwrite(file_.get(), bytes.data(), bytes.size(), extent.offset)
          : 0;
  if (written < 0 && errno != ENOSPC && errno != EDQUOT) {
    return ErrnoStatus(errno, "writing the snapshot spool");
  }
  if (written == extent.bytes) return extent;
  return absl::ResourceExhaustedError(
      "the data directory's disk or quota has no space for the rows that "
      "change during the snapshot");
}

absl::Status Spool::Read(const Extent& extent, std::string& bytes) const {
  bytes.resize(extent.bytes);
  const ssize_t read =
      pread(file_.get(), bytes.data(), bytes.size(), extent.offset);
  if (read < 0) return ErrnoStatus(errno, "reading the snapshot spool");
  if (read != extent.bytes || Crc32c(bytes.data(), read) != extent.crc32c) {
    return absl::DataLossError("checksum mismatch in the snapshot spool");
  }
  return absl::OkStatus();
}

}  // namespace paramo
