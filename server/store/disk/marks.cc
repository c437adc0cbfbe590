#include "server/store/disk/marks.h"

#include <filesystem>
#include <system_error>

#include "absl/strings/str_cat.h"
#include "common/base/private_directory.h"
#include "common/base/status.h"
#include "server/store/disk/data_dir.h"

namespace paramo {

std::string MarkPath(const std::string& data_dir, absl::string_view part) {
  return absl::StrCat(data_dir, "/marks/", part);
}

absl::StatusOr<std::string> PrepareMark(const std::string& data_dir,
                                        absl::string_view part) {
  namespace fs = std::filesystem;
  std::string path = MarkPath(data_dir, part);
  const std::string former = absl::StrCat(data_dir, "/", part, ".mark");
  std::error_code error;
  CreatePrivateDirectories(data_dir + "/marks", error);
  if (!error && fs::exists(former, error)) {
    if (fs::exists(path, error)) {
      fs::remove(former, error);
    } else {
      fs::rename(former, path, error);
    }
  }
  if (error) return ErrnoStatus(error.value(), "preparing " + path);
  return path;
}

absl::Status RemoveMark(const std::string& data_dir, absl::string_view part) {
  PARAMO_ASSIGN_OR_RETURN(const std::string path, PrepareMark(data_dir, part));
  std::error_code error;
  std::filesystem::remove(path, error);
  if (error) return ErrnoStatus(error.value(), "removing " + path);
  PARAMO_RETURN_IF_ERROR(SyncDirectory(data_dir + "/marks"));
  return SyncDirectory(data_dir);
}

}  // namespace paramo
