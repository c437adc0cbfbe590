#include "client/loading/scratch_store.h"

#include <fcntl.h>
#include <sys/file.h>

#include <cerrno>
#include <cstdlib>
#include <filesystem>

#include "common/base/status.h"

namespace paramo::serving {
namespace {

namespace fs = std::filesystem;

constexpr char kFolderPrefix[] = "paramo-serve-scratch-";

Descriptor TryLockFolder(const fs::path& path) {
  Descriptor folder(
      open(path.c_str(), O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC));
  if (folder.valid() && flock(folder.get(), LOCK_EX | LOCK_NB) == 0) {
    return folder;
  }
  return Descriptor();
}

}  // namespace

ScratchStore::ScratchStore(std::string parent) : parent_(std::move(parent)) {
  std::error_code error;
  std::error_code ignored;
  for (fs::directory_iterator entry(parent_, error), end;
       !error && entry != end; entry.increment(error)) {
    const fs::path& path = entry->path();
    // A replica locks its folder before it creates the store in it.
    if (path.filename().string().starts_with(kFolderPrefix) &&
        fs::exists(path / "rows", ignored) && TryLockFolder(path).valid()) {
      fs::remove_all(path, ignored);
    }
  }
}

ScratchStore::~ScratchStore() {
  pages_.reset();
  std::error_code ignored;
  if (!folder_.empty()) fs::remove_all(folder_, ignored);
}

absl::StatusOr<PageStore*> ScratchStore::Open() {
  if (folder_.empty()) PARAMO_RETURN_IF_ERROR(CreateFolder());
  if (pages_ == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(
        pages_,
        PageStore::Open(folder_, folder_ + "/rows.mark", /*create=*/true));
  }
  return pages_.get();
}

void ScratchStore::DeleteUnusedFiles() {
  if (pages_ != nullptr) pages_->DeleteReleasedFiles();
}

absl::Status ScratchStore::CreateFolder() {
  std::error_code ignored;
  fs::create_directories(parent_, ignored);
  std::string folder = parent_ + "/" + kFolderPrefix + "XXXXXX";
  if (mkdtemp(folder.data()) == nullptr) {
    return ErrnoStatus(errno, "creating a folder in --data-dir " + parent_);
  }
  lock_ = TryLockFolder(folder);
  folder_ = std::move(folder);
  return absl::OkStatus();
}

}  // namespace paramo::serving
