#include "common/config/paths.h"

#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <system_error>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// Returns 0 or an errno value. The trailing slash makes a file ENOTDIR.
int ProbeDirectory(const std::filesystem::path& dir) {
  const std::string path = dir.empty() ? "./" : dir.string() + "/";
  return ::access(path.c_str(), W_OK | X_OK) == 0 ? 0 : errno;
}

int ProbeNotDirectory(const std::string& file) {
  std::error_code ignored;
  return std::filesystem::is_directory(file, ignored) ? EISDIR : 0;
}

absl::Status PathStatus(int error, absl::string_view setting,
                        const std::string& path) {
  if (error == 0 || path.empty()) return absl::OkStatus();
  return ErrnoStatus(error, absl::StrCat(setting, " ", Printable(path)));
}

}  // namespace

absl::Status CheckCanReadFile(absl::string_view setting,
                              const std::string& file) {
  const int error = ::access(file.c_str(), R_OK) == 0 ? 0 : errno;
  return PathStatus(error != 0 ? error : ProbeNotDirectory(file), setting,
                    file);
}

absl::Status CheckCanWriteFile(absl::string_view setting,
                               const std::string& file) {
  const int error = ProbeDirectory(std::filesystem::path(file).parent_path());
  return PathStatus(error != 0 ? error : ProbeNotDirectory(file), setting,
                    file);
}

absl::Status CheckCanWriteDirectory(absl::string_view setting,
                                    const std::string& dir) {
  return PathStatus(ProbeDirectory(dir), setting, dir);
}

absl::Status CheckCanMakeDirectory(absl::string_view setting,
                                   const std::string& dir) {
  std::filesystem::path nearest = dir;
  int error = ProbeDirectory(nearest);
  while (error == ENOENT && nearest.has_relative_path()) {
    nearest = nearest.parent_path();
    error = ProbeDirectory(nearest);
  }
  return PathStatus(error, setting, dir);
}

}  // namespace paramo
