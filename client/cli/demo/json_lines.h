// The JSON Lines that `paramo demo --json FILE` writes.
#pragma once

#include <cstdio>
#include <string>
#include <vector>

#include "absl/status/status.h"

namespace paramo::cli {

// Opened before anything starts, so that a bad name fails at once; every line
// is flushed.
class JsonLines {
 public:
  JsonLines() = default;
  JsonLines(const JsonLines&) = delete;
  JsonLines& operator=(const JsonLines&) = delete;
  ~JsonLines();

  // Begins `path` anew; "-" is stdout, "" nowhere.
  absl::Status Open(const std::string& path);
  void Write(const std::string& line);

 private:
  std::FILE* file_ = nullptr;
};

// What --json says on a command line that may be wrong elsewhere; or "".
std::string JsonFileOf(const std::vector<std::string>& args);

}  // namespace paramo::cli
