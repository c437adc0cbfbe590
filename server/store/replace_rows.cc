#include "server/store/replace_rows.h"

#include <filesystem>
#include <system_error>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "server/store/data_dir.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

std::string RowsIn(const std::string& dir) {
  return absl::StrCat(dir, "/rows");
}

std::string UnfinishedIn(const std::string& dir) {
  return absl::StrCat(dir, "/rows.unfinished");
}

std::string NewIn(const std::string& dir) {
  return absl::StrCat(dir, "/rows.new");
}

std::string MigratedIn(const std::string& dir) {
  return absl::StrCat(dir, "/rows.migrated");
}

// The first name of its kind that nothing has.
std::string AsideIn(const std::string& dir) {
  for (int number = 1;; ++number) {
    const std::string path = absl::StrCat(dir, "/rows.damaged-", number);
    std::error_code error;
    if (!fs::exists(path, error)) return path;
  }
}

absl::Status Rename(const std::string& from, const std::string& to,
                    const std::string& data_dir) {
  std::error_code error;
  fs::rename(from, to, error);
  if (!error) return SyncDirectory(data_dir);
  return ErrnoStatus(error.value(),
                     absl::StrCat("renaming ", from, " to ", to));
}

// The high-water mark belongs to the damaged store and would reject the new
// one.
absl::Status InstallNewRows(const std::string& data_dir) {
  const std::string mark = RowsIn(data_dir) + ".mark";
  std::error_code error;
  fs::remove(mark, error);
  if (error) return ErrnoStatus(error.value(), "removing " + mark);
  PARAMO_RETURN_IF_ERROR(SyncDirectory(data_dir));
  return Rename(NewIn(data_dir), RowsIn(data_dir), data_dir);
}

absl::Status Swap(const std::string& data_dir, const std::string& aside) {
  const std::string unfinished = UnfinishedIn(data_dir);
  PARAMO_RETURN_IF_ERROR(Rename(RowsIn(unfinished), NewIn(data_dir), data_dir));
  PARAMO_RETURN_IF_ERROR(Rename(RowsIn(data_dir), aside, data_dir));
  PARAMO_RETURN_IF_ERROR(InstallNewRows(data_dir));
  std::error_code ignored;  // nothing of use is in it
  fs::remove_all(unfinished, ignored);
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<std::string> PrepareNewRows(const std::string& data_dir) {
  const std::string unfinished = UnfinishedIn(data_dir);
  std::error_code error;
  for (const std::string& left : {unfinished, NewIn(data_dir)}) {
    fs::remove_all(left, error);
    if (error) return ErrnoStatus(error.value(), "removing " + left);
  }
  fs::create_directories(unfinished, error);
  if (error) return ErrnoStatus(error.value(), "making " + unfinished);
  return unfinished;
}

absl::StatusOr<std::string> ReplaceRows(const std::string& data_dir) {
  const std::string aside = AsideIn(data_dir);
  PARAMO_RETURN_IF_ERROR(Swap(data_dir, aside));
  return aside;
}

absl::Status ReplaceMigratedRows(const std::string& data_dir) {
  PARAMO_RETURN_IF_ERROR(Swap(data_dir, MigratedIn(data_dir)));
  return FinishReplacingRows(data_dir);
}

absl::Status FinishReplacingRows(const std::string& data_dir) {
  std::error_code error;
  if (!fs::exists(RowsIn(data_dir), error)) {
    if (!fs::exists(NewIn(data_dir), error)) return absl::OkStatus();
    PARAMO_RETURN_IF_ERROR(InstallNewRows(data_dir));
  }
  for (const auto& left : {MigratedIn(data_dir), UnfinishedIn(data_dir)}) {
    fs::remove_all(left, error);
    if (error) return ErrnoStatus(error.value(), "removing " + left);
  }
  return absl::OkStatus();
}

}  // namespace paramo
