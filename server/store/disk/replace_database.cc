#include "server/store/disk/replace_database.h"

#include <filesystem>
#include <system_error>

#include "absl/strings/str_cat.h"
#include "common/base/private_directory.h"
#include "common/base/status.h"
#include "server/store/disk/data_dir.h"
#include "server/store/disk/marks.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

// The paths that a database has during its replacement.
struct Places {
  std::string data_dir;
  std::string name;

  std::string current() const { return absl::StrCat(data_dir, "/", name); }
  std::string unfinished() const { return current() + ".unfinished"; }
  std::string complete() const { return current() + ".new"; }
  std::string migrated() const { return current() + ".migrated"; }

  std::string FirstFreeAside() const {
    for (int number = 1;; ++number) {
      std::string path = absl::StrCat(current(), ".damaged-", number);
      std::error_code error;
      if (!fs::exists(path, error)) return path;
    }
  }
};

absl::Status Rename(const std::string& from, const std::string& to,
                    const std::string& data_dir) {
  std::error_code error;
  fs::rename(from, to, error);
  if (!error) return SyncDirectory(data_dir);
  return ErrnoStatus(error.value(),
                     absl::StrCat("renaming ", from, " to ", to));
}

absl::Status RemoveAll(const std::string& path) {
  std::error_code error;
  fs::remove_all(path, error);
  return error ? ErrnoStatus(error.value(), "removing " + path)
               : absl::OkStatus();
}

// The mark belongs to the old database and would reject the new one.
absl::Status Install(const Places& places) {
  PARAMO_RETURN_IF_ERROR(RemoveMark(places.data_dir, places.name));
  return Rename(places.complete(), places.current(), places.data_dir);
}

// Returns whether the old database had files.
absl::StatusOr<bool> Swap(const Places& places, const std::string& aside) {
  PARAMO_RETURN_IF_ERROR(
      Rename(absl::StrCat(places.unfinished(), "/", places.name),
             places.complete(), places.data_dir));
  std::error_code error;
  if (fs::is_empty(places.current(), error)) {
    fs::remove(places.current(), error);
  }
  const bool has_files =
      fs::exists(fs::symlink_status(places.current(), error));
  if (has_files) {
    PARAMO_RETURN_IF_ERROR(Rename(places.current(), aside, places.data_dir));
  }
  PARAMO_RETURN_IF_ERROR(Install(places));
  RemoveAll(places.unfinished()).IgnoreError();  // nothing of use is in it
  return has_files;
}

// RocksDB never reads them, but an empty one fails the check of the options.
void RemoveEmptyOptionsFiles(const std::string& dir) {
  std::error_code error;
  for (fs::directory_iterator entry(dir, error), end; !error && entry != end;
       entry.increment(error)) {
    if (entry->path().filename().string().starts_with("OPTIONS-") &&
        entry->file_size(error) == 0) {
      fs::remove(entry->path(), error);
    }
  }
}

}  // namespace

absl::Status CheckDatabaseExists(const std::string& data_dir,
                                 const std::string& name) {
  const Places places = {data_dir, name};
  std::error_code error;
  if (!fs::exists(places.current(), error) &&
      fs::exists(places.complete(), error)) {
    PARAMO_RETURN_IF_ERROR(Install(places));
  }
  PARAMO_RETURN_IF_ERROR(RemoveAll(places.unfinished()));
  const std::string index = places.current() + "/CURRENT";
  const uintmax_t bytes = fs::file_size(index, error);
  if (error == std::errc::no_such_file_or_directory || (!error && bytes == 0)) {
    const bool has_files = !fs::is_empty(places.current(), error) && !error;
    return absl::DataLossError(absl::StrCat(
        has_files ? index : places.current(), " is missing or empty"));
  }
  RemoveEmptyOptionsFiles(places.current());
  PARAMO_RETURN_IF_ERROR(RemoveAll(places.complete()));
  return RemoveAll(places.migrated());
}

absl::StatusOr<std::string> PrepareNewDatabase(const std::string& data_dir,
                                               const std::string& name) {
  const Places places = {data_dir, name};
  PARAMO_RETURN_IF_ERROR(RemoveAll(places.unfinished()));
  PARAMO_RETURN_IF_ERROR(RemoveAll(places.complete()));
  std::error_code error;
  CreatePrivateDirectories(places.unfinished(), error);
  if (error) return ErrnoStatus(error.value(), "making " + places.unfinished());
  return places.unfinished();
}

absl::StatusOr<std::string> CloneDatabase(const std::string& data_dir,
                                          const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(std::string dir, PrepareNewDatabase(data_dir, name));
  const fs::path clone = fs::path(dir) / name;
  std::error_code error;
  fs::create_directory(clone, error);
  fs::directory_iterator entry;
  if (!error) entry = fs::directory_iterator(fs::path(data_dir) / name, error);
  for (; !error && entry != fs::directory_iterator(); entry.increment(error)) {
    const fs::path copy = clone / entry->path().filename();
    // The clone's writes will differ from those in later copies of the
    // original.
    if (copy.filename() == "IDENTITY") continue;
    if (copy.extension() == ".sst") {
      fs::create_hard_link(entry->path(), copy, error);
      if (!error) continue;
    }
    fs::copy(entry->path(), copy, error);
    if (error) break;
  }
  if (error) return ErrnoStatus(error.value(), "copying into " + dir);
  return dir;
}

absl::StatusOr<std::string> ReplaceDatabase(const std::string& data_dir,
                                            const std::string& name) {
  const Places places = {data_dir, name};
  const std::string aside = places.FirstFreeAside();
  PARAMO_ASSIGN_OR_RETURN(const bool kept, Swap(places, aside));
  return kept ? aside : "";
}

absl::Status ReplaceMigratedRows(const std::string& data_dir) {
  const Places places = {data_dir, "rows"};
  PARAMO_RETURN_IF_ERROR(Swap(places, places.migrated()).status());
  return RemoveAll(places.migrated());
}

}  // namespace paramo
