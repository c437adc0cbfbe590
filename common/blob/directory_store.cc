#include "common/blob/directory_store.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <span>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/descriptor.h"
#include "common/base/random.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// No key starts with a dot, so uncommitted files are never listed.
constexpr absl::string_view kUncommittedPrefix = ".uncommitted-";
constexpr int kFolderFlags = O_RDONLY | O_DIRECTORY | O_CLOEXEC;

std::string FolderOf(const std::string& key) {
  return std::filesystem::path(key).parent_path();
}

std::string NameOf(const std::string& key) {
  return std::filesystem::path(key).filename();
}

absl::Status Failure(const char* action, const std::string& path) {
  const int error = errno;
  if (error == ELOOP || error == ENOTDIR) {
    return absl::FailedPreconditionError(absl::StrCat(
        "cannot ", action, " ", path,
        ": the path contains a symbolic link, or a file in place of a "
        "directory"));
  }
  return ErrnoStatus(error, absl::StrCat("cannot ", action, " ", path));
}

absl::StatusOr<std::vector<std::string>> Entries(const Descriptor& folder,
                                                 const std::string& path) {
  Descriptor copy(::openat(folder.get(), ".", kFolderFlags));
  DIR* directory = copy.valid() ? ::fdopendir(copy.get()) : nullptr;
  if (directory == nullptr) return Failure("list", path);
  copy.Release();
  std::vector<std::string> names;
  for (errno = 0; const dirent* entry = ::readdir(directory); errno = 0) {
    names.emplace_back(entry->d_name);
  }
  absl::Status status = errno == 0 ? absl::OkStatus() : Failure("list", path);
  ::closedir(directory);
  if (!status.ok()) return status;
  return names;
}

// The top of a store decides the access of other users, so a store that has
// been opened to them stays open. The umask still applies.
constexpr mode_t kClosedMode = 0770;
constexpr mode_t kOpenMode = 0777;

absl::Status CreateRoot(const std::filesystem::path& root) {
  std::filesystem::path prefix;
  for (const std::filesystem::path& part : root) {
    prefix /= part;
    std::error_code ignored;
    if (!std::filesystem::exists(prefix, ignored) &&
        ::mkdir(prefix.c_str(), kClosedMode) != 0 && errno != EEXIST) {
      return ErrnoStatus(errno, "cannot create " + root.string());
    }
  }
  return absl::OkStatus();
}

// A root that the user has made may be open to all. Its folders are then closed
// to other users, unless they can already enter one.
mode_t ChooseTopFolderMode(const Descriptor& root) {
  struct stat info{};
  if (::fstat(root.get(), &info) == 0 && (info.st_mode & S_IXOTH) == 0) {
    return kOpenMode;
  }
  const auto is_open = [&](const std::string& name) {
    return !name.starts_with('.') &&
           ::fstatat(root.get(), name.c_str(), &info, 0) == 0 &&
           S_ISDIR(info.st_mode) && (info.st_mode & S_IXOTH) != 0;
  };
  const auto names = Entries(root, "");
  return names.ok() && std::ranges::any_of(*names, is_open) ? kOpenMode
                                                            : kClosedMode;
}

class FileWriter final : public BlobWriter {
 public:
  FileWriter(Descriptor folder, std::string path)
      : folder_(std::move(folder)),
        path_(std::move(path)),
        temporary_(
            absl::StrCat(kUncommittedPrefix, absl::Hex(MakeRandomId()))) {}
  ~FileWriter() override { ::unlinkat(folder_.get(), temporary_.c_str(), 0); }

  absl::Status Open() {
    file_ = Descriptor(::openat(folder_.get(), temporary_.c_str(),
                                O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0666));
    return file_.valid() ? absl::OkStatus() : Failure("create", path_);
  }

  absl::Status Append(absl::string_view bytes) override {
    while (!bytes.empty()) {
      const ssize_t written = ::write(file_.get(), bytes.data(), bytes.size());
      if (written < 0 && errno == EINTR) continue;
      if (written < 0) return Failure("write", path_);
      bytes.remove_prefix(written);
    }
    // Starts write-back now, so that the disk works while the caller does.
    ::sync_file_range(file_.get(), 0, 0, SYNC_FILE_RANGE_WRITE);
    return absl::OkStatus();
  }

  absl::Status Commit() override {
    if (::fsync(file_.get()) != 0) return Failure("write", path_);
    const int folder = folder_.get();
    const std::string name = NameOf(path_);
    int result = ::renameat2(folder, temporary_.c_str(), folder, name.c_str(),
                             RENAME_NOREPLACE);
    if (result != 0 && errno == EINVAL) {  // NFS lacks RENAME_NOREPLACE
      result = ::linkat(folder, temporary_.c_str(), folder, name.c_str(), 0);
      if (result != 0 &&
          (errno == EPERM || errno == ENOSYS || errno == EOPNOTSUPP)) {
        return absl::FailedPreconditionError(absl::StrCat(
            "cannot create ", path_,
            ": the file system supports neither RENAME_NOREPLACE nor hard "
            "links, as is usual for a bucket mounted with FUSE; use "
            "s3://BUCKET/PREFIX, or another file system such as NFS"));
      }
    }
    if (result != 0 || ::fsync(folder) != 0) return Failure("create", path_);
    return absl::OkStatus();
  }

 private:
  const Descriptor folder_;
  const std::string path_;
  const std::string temporary_;
  Descriptor file_;
};

class DirectoryStore final : public BlobStore {
 public:
  explicit DirectoryStore(std::string root) : root_(std::move(root)) {}

  const std::string& url() const override { return root_; }

  absl::StatusOr<std::unique_ptr<BlobWriter>> Create(
      const std::string& key) override {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(key));
    PARAMO_RETURN_IF_ERROR(CreateRoot(root_));
    PARAMO_ASSIGN_OR_RETURN(Descriptor folder,
                            OpenFolder(FolderOf(key), Missing::kCreate));
    auto writer = std::make_unique<FileWriter>(std::move(folder), UrlOf(key));
    PARAMO_RETURN_IF_ERROR(writer->Open());
    return writer;
  }

  absl::StatusOr<uint64_t> Size(const std::string& key) override {
    PARAMO_ASSIGN_OR_RETURN(const Descriptor folder, OpenParent(key));
    return RegularFileSize(folder, key);
  }

  absl::Status Read(const std::string& key, uint64_t offset,
                    std::span<char> out) override {
    PARAMO_ASSIGN_OR_RETURN(const Descriptor folder, OpenParent(key));
    PARAMO_RETURN_IF_ERROR(RegularFileSize(folder, key).status());
    const std::string path = UrlOf(key);
    const Descriptor file(
        ::openat(folder.get(), NameOf(key).c_str(),
                 O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC));
    if (!file.valid()) return Failure("open", path);
    while (!out.empty()) {
      const ssize_t got = ::pread(file.get(), out.data(), out.size(), offset);
      if (got < 0 && errno == EINTR) continue;
      if (got < 0) return Failure("read", path);
      if (got == 0) {
        return absl::OutOfRangeError(
            absl::StrCat(path, " has no data at offset ", offset));
      }
      out = out.subspan(got);
      offset += got;
    }
    return absl::OkStatus();
  }

  absl::StatusOr<std::vector<BlobInfo>> ListAll(
      const std::string& folder) override {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(folder));
    PARAMO_RETURN_IF_ERROR(OpenFolder("").status());
    std::vector<BlobInfo> blobs;
    for (std::vector<std::string> folders = {folder}; !folders.empty();) {
      const std::string next = std::move(folders.back());
      folders.pop_back();
      absl::Status status = ListFolder(next, blobs, folders);
      if (!status.ok() && !absl::IsNotFound(status)) return status;
    }
    std::sort(blobs.begin(), blobs.end());
    return blobs;
  }

  absl::Status Delete(const std::string& key) override {
    const auto folder = OpenParent(key);
    if (absl::IsNotFound(folder.status())) return absl::OkStatus();
    PARAMO_RETURN_IF_ERROR(folder.status());
    const std::string path = UrlOf(key);
    // The sync keeps deletions in order across a power loss.
    if (::unlinkat(folder->get(), NameOf(key).c_str(), 0) != 0 ||
        ::fsync(folder->get()) != 0) {
      if (errno != ENOENT) return Failure("delete", path);
    }
    return absl::OkStatus();
  }

  absl::Status DiscardUncommitted(const std::string& folder) override {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(folder));
    const auto opened = OpenFolder(folder);
    if (absl::IsNotFound(opened.status())) return absl::OkStatus();
    PARAMO_RETURN_IF_ERROR(opened.status());
    const std::string path = UrlOf(folder);
    PARAMO_ASSIGN_OR_RETURN(const auto names, Entries(*opened, path));
    for (const std::string& name : names) {
      if (absl::StartsWith(name, kUncommittedPrefix) &&
          ::unlinkat(opened->get(), name.c_str(), 0) != 0 && errno != ENOENT) {
        return Failure("clean up", path);
      }
    }
    ::rmdir(path.c_str());  // succeeds only if the folder is now empty
    return absl::OkStatus();
  }

 private:
  enum class Missing { kFail, kCreate };

  // Opens one component at a time, so no symbolic link can leave the store.
  absl::StatusOr<Descriptor> OpenFolder(
      const std::string& folder, Missing missing = Missing::kFail) const {
    std::string path = root_;
    Descriptor current(::open(path.c_str(), kFolderFlags));
    if (!current.valid()) return Failure("open", path);
    const std::vector<std::string> names =
        absl::StrSplit(folder, '/', absl::SkipEmpty());
    for (const std::string& name : names) {
      const bool is_top = path == root_;
      absl::StrAppend(&path, "/", name);
      if (missing == Missing::kCreate &&
          ::faccessat(current.get(), name.c_str(), F_OK, 0) != 0) {
        const mode_t mode = is_top ? ChooseTopFolderMode(current) : kOpenMode;
        if ((::mkdirat(current.get(), name.c_str(), mode) != 0 ||
             ::fsync(current.get()) != 0) &&
            errno != EEXIST) {
          return Failure("create", path);
        }
      }
      Descriptor next(
          ::openat(current.get(), name.c_str(), kFolderFlags | O_NOFOLLOW));
      if (!next.valid()) return Failure("open", path);
      current = std::move(next);
    }
    return current;
  }

  absl::StatusOr<Descriptor> OpenParent(const std::string& key) const {
    PARAMO_RETURN_IF_ERROR(CheckBlobKey(key));
    return OpenFolder(FolderOf(key));
  }

  absl::StatusOr<uint64_t> RegularFileSize(const Descriptor& folder,
                                           const std::string& key) const {
    const std::string path = UrlOf(key);
    struct stat info{};
    if (::fstatat(folder.get(), NameOf(key).c_str(), &info,
                  AT_SYMLINK_NOFOLLOW) != 0) {
      return Failure("open", path);
    }
    if (S_ISREG(info.st_mode)) return info.st_size;
    return absl::FailedPreconditionError(
        absl::StrCat(path, S_ISLNK(info.st_mode) ? " is a symbolic link"
                                                 : " is not a regular file"));
  }

  absl::Status ListFolder(const std::string& folder,
                          std::vector<BlobInfo>& blobs,
                          std::vector<std::string>& subfolders) const {
    const std::string path = UrlOf(folder);
    PARAMO_ASSIGN_OR_RETURN(const Descriptor opened, OpenFolder(folder));
    PARAMO_ASSIGN_OR_RETURN(const auto names, Entries(opened, path));
    for (const std::string& name : names) {
      if (name == "." || name == ".." ||
          absl::StartsWith(name, kUncommittedPrefix)) {
        continue;
      }
      struct stat info{};
      if (::fstatat(opened.get(), name.c_str(), &info, AT_SYMLINK_NOFOLLOW)) {
        if (errno == ENOENT) continue;
        return Failure("list", path);
      }
      std::string key = absl::StrCat(folder, "/", name);
      if (S_ISDIR(info.st_mode) && CheckBlobKey(name).ok()) {
        subfolders.push_back(std::move(key));
      } else {
        blobs.push_back({std::move(key), static_cast<uint64_t>(info.st_size),
                         absl::StrCat(info.st_ino, " ", info.st_ctim.tv_sec,
                                      " ", info.st_ctim.tv_nsec)});
      }
    }
    return absl::OkStatus();
  }

  const std::string root_;
};

}  // namespace

std::unique_ptr<BlobStore> MakeDirectoryStore(std::string root) {
  return std::make_unique<DirectoryStore>(std::move(root));
}

}  // namespace paramo
