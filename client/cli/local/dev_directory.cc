#include "client/cli/local/dev_directory.h"

#include <filesystem>
#include <system_error>
#include <utility>

#include "client/cli/local/janitor.h"
#include "common/base/status.h"

namespace paramo::cli {

absl::StatusOr<std::unique_ptr<DevDirectory>> DevDirectory::Make() {
  PARAMO_ASSIGN_OR_RETURN(std::string path,
                          MakeTemporaryDirectory("paramo-dev"));
  return std::unique_ptr<DevDirectory>(new DevDirectory(std::move(path)));
}

DevDirectory::DevDirectory(std::string path) : path_(std::move(path)) {}

DevDirectory::~DevDirectory() {
  std::error_code ignored;
  if (!is_kept_) std::filesystem::remove_all(path_, ignored);
}

}  // namespace paramo::cli
