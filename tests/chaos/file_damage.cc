#include "tests/chaos/file_damage.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <system_error>
#include <utility>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo::chaos {
namespace {

namespace fs = std::filesystem;

constexpr const char* kFiller = "/filler";

// Returns the entries whose extension begins with `extension`, in order.
std::vector<fs::path> Entries(const fs::path& folder,
                              const std::string& extension) {
  std::vector<fs::path> paths;
  std::error_code error;
  for (const auto& entry : fs::directory_iterator(folder, error)) {
    if (absl::StartsWith(entry.path().extension().string(), extension)) {
      paths.push_back(entry.path());
    }
  }
  std::ranges::sort(paths);
  return paths;
}

std::vector<fs::path> PathsOf(const fs::path& data_dir, Part part,
                              BitGen& random) {
  std::vector<fs::path> paths = Entries(data_dir / "log", ".log");
  switch (part) {
    case Part::kAllSegments:
      return paths;
    case Part::kNewestSegment:
      std::ranges::reverse(paths);
      break;
    case Part::kOldestSegment:
      break;
    case Part::kLogFolder:
      return {data_dir / "log"};
    case Part::kRowsFolder:
      return {data_dir / "rows"};
    case Part::kMetaFolder:
      return {data_dir / "meta"};
    case Part::kIdentity:
      return {data_dir / "PARAMO"};
    case Part::kRowFile:
    case Part::kMark:
      paths = part == Part::kMark ? Entries(data_dir / "marks", "")
                                  : Entries(data_dir / "rows", ".sst");
      if (paths.empty()) break;
      return {paths[random.Below(paths.size())]};
  }
  if (!paths.empty()) paths.resize(1);
  return paths;
}

absl::Status FileError(const std::error_code& error, const fs::path& path) {
  if (!error) return absl::OkStatus();
  return ErrnoStatus(error.value(),
                     absl::StrCat("cannot change ", path.string()));
}

absl::Status Lose(const fs::path& path, Loss loss) {
  std::error_code error;
  if (loss == Loss::kEmptied && !fs::is_directory(path, error)) {
    fs::resize_file(path, 0, error);
    return FileError(error, path);
  }
  fs::remove_all(path, error);
  if (!error && loss == Loss::kEmptied) fs::create_directory(path, error);
  return FileError(error, path);
}

}  // namespace

// A single segment may hold only flushed records, a row file may be obsolete,
// and a mark is recreated.
bool IsAlwaysNeeded(Part part) {
  return part != Part::kNewestSegment && part != Part::kOldestSegment &&
         part != Part::kRowFile && part != Part::kMark;
}

absl::StatusOr<std::string> LosePart(const fs::path& data_dir, Part part,
                                     Loss loss, BitGen& random) {
  const std::vector<fs::path> paths = PathsOf(data_dir, part, random);
  if (paths.empty()) return "";
  for (const fs::path& path : paths) PARAMO_RETURN_IF_ERROR(Lose(path, loss));
  return absl::StrCat(loss == Loss::kDeleted ? "deleted " : "emptied ",
                      part == Part::kAllSegments
                          ? "log/*.log"
                          : paths[0].lexically_relative(data_dir).string());
}

absl::Status ReplaceFolder(const fs::path& from, const fs::path& to) {
  std::error_code error;
  fs::remove_all(to, error);
  if (!error) fs::copy(from, to, fs::copy_options::recursive, error);
  return FileError(error, to);
}

void RemoveDamagedFolders(const fs::path& data_dir) {
  std::error_code ignored;
  for (const fs::path& path : Entries(data_dir, ".damaged")) {
    fs::remove_all(path, ignored);
  }
}

absl::Status FillDisk(const std::string& directory) {
  const std::string path = directory + kFiller;
  const int fd =
      ::open(path.c_str(), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
  if (fd < 0) return ErrnoStatus(errno, absl::StrCat("cannot make ", path));
  // The second size takes what the first leaves.
  for (size_t bytes : {size_t{1} << 20, size_t{4} << 10}) {
    const std::string zeros(bytes, '\0');
    while (::write(fd, zeros.data(), zeros.size()) > 0) {
    }
  }
  const int error = errno;
  ::close(fd);
  if (error == ENOSPC) return absl::OkStatus();
  return ErrnoStatus(error, absl::StrCat("cannot fill ", path));
}

absl::Status EmptyDisk(const std::string& directory) {
  const std::string path = directory + kFiller;
  if (::unlink(path.c_str()) == 0) return absl::OkStatus();
  return ErrnoStatus(errno, absl::StrCat("cannot remove ", path));
}

FlippedBit::FlippedBit(cli::OwnedFd fd, std::string file_name, off_t offset,
                       int bit)
    : fd_(std::move(fd)),
      file_name_(std::move(file_name)),
      offset_(offset),
      bit_(bit) {}

std::optional<FlippedBit> FlippedBit::TryFlip(const fs::path& data_dir,
                                              BitGen& random) {
  fs::path chosen;
  uint64_t chosen_bytes = 0;
  uint64_t total_bytes = 0;
  for (const fs::path& path : Entries(data_dir / "rows", ".sst")) {
    std::error_code error;
    const uint64_t bytes = fs::file_size(path, error);
    if (error || bytes == 0) continue;
    total_bytes += bytes;
    if (random.Below(total_bytes) >= bytes) continue;
    chosen = path;
    chosen_bytes = bytes;
  }
  if (chosen.empty()) return std::nullopt;
  FlippedBit bit(cli::OwnedFd(::open(chosen.c_str(), O_RDWR | O_CLOEXEC)),
                 chosen.filename(),
                 static_cast<off_t>(random.Below(chosen_bytes)),
                 static_cast<int>(random.Below(8)));
  if (!bit.Toggle().ok()) return std::nullopt;
  return bit;
}

bool FlippedBit::IsFileDeleted() const {
  struct stat info = {};
  return ::fstat(fd_.get(), &info) == 0 && info.st_nlink == 0;
}

absl::Status FlippedBit::Toggle() {
  unsigned char byte = 0;
  if (::pread(fd_.get(), &byte, 1, offset_) == 1) {
    byte ^= 1U << bit_;
    if (::pwrite(fd_.get(), &byte, 1, offset_) == 1) return absl::OkStatus();
  }
  return ErrnoStatus(errno, absl::StrCat("cannot change ", file_name_));
}

}  // namespace paramo::chaos
