// Makes the writes to one open file of this process fail.
#pragma once

#include <fcntl.h>
#include <unistd.h>

#include <filesystem>
#include <string>
#include <system_error>

#include "common/base/descriptor.h"

namespace paramo {

enum class WriteFailure { kBroken, kFull };

// Replaces the descriptors of `path`. Returns false if it is not open.
inline bool FailWritesTo(const std::string& path, WriteFailure failure) {
  namespace fs = std::filesystem;
  const int mode = failure == WriteFailure::kFull ? O_WRONLY : O_RDONLY;
  const Descriptor failing(open("/dev/full", mode | O_CLOEXEC));
  bool is_replaced = false;
  for (const auto& entry : fs::directory_iterator("/proc/self/fd")) {
    std::error_code closed;
    if (!fs::equivalent(entry, path, closed)) continue;
    const int descriptor = std::stoi(entry.path().filename().string());
    is_replaced = dup3(failing.get(), descriptor, O_CLOEXEC) >= 0;
  }
  return is_replaced;
}

}  // namespace paramo
