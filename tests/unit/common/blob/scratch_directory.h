// A temporary directory that is removed with its owner.
#pragma once

#include <cstdlib>
#include <filesystem>
#include <string>

#include "common/base/check.h"

namespace paramo {

struct ScratchDirectory {
  ScratchDirectory() { PARAMO_CHECK(::mkdtemp(path.data()) != nullptr); }
  ~ScratchDirectory() { std::filesystem::remove_all(path); }

  std::string path = std::filesystem::temp_directory_path() / "paramo-XXXXXX";
};

}  // namespace paramo
