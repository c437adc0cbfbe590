// Temporary files of a test.
#pragma once

#include <string>

namespace paramo::test {

// A directory under /tmp that is deleted with the object.
class TempDir {
 public:
  TempDir();
  ~TempDir();
  TempDir(const TempDir&) = delete;
  TempDir& operator=(const TempDir&) = delete;

  const std::string& path() const { return path_; }

  // Writes a file in the directory and returns its path.
  std::string Write(const std::string& name, const std::string& bytes) const;

 private:
  std::string path_ = "/tmp/paramo-test-XXXXXX";
};

// Returns an empty string if the file cannot be read.
std::string ReadWholeFile(const std::string& path);

}  // namespace paramo::test
