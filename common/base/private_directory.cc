#include "common/base/private_directory.h"

#include <sys/stat.h>

#include <cerrno>

namespace paramo {

void CreatePrivateDirectories(const std::filesystem::path& path,
                              std::error_code& error) {
  std::filesystem::path prefix;
  for (const std::filesystem::path& part : path) {
    prefix /= part;
    if (std::filesystem::exists(prefix, error)) continue;
    if (::mkdir(prefix.c_str(), S_IRWXU) != 0 && errno != EEXIST) {
      error.assign(errno, std::generic_category());
      return;
    }
  }
  if (!std::filesystem::is_directory(path, error) && !error) {
    error = std::make_error_code(std::errc::not_a_directory);
  }
}

}  // namespace paramo
