#include "tests/paths.h"

#include <filesystem>

namespace paramo::test {

std::string SourcePath(std::string_view relative) {
  return std::filesystem::path(PARAMO_SOURCE_DIR) / relative;
}

std::string ProgramPath(std::string_view name) {
  return std::filesystem::path(PARAMO_BINARY_DIR) / name;
}

}  // namespace paramo::test
