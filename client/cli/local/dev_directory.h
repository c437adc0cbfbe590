// The directory that `paramo dev` makes for itself if --dir names none.
#pragma once

#include <memory>
#include <string>

#include "absl/status/statusor.h"

namespace paramo::cli {

// The destructor removes the directory unless it is kept. No janitor does so
// after a kill, because the directory may have tables by then.
class DevDirectory {
 public:
  // Makes a private directory under $TMPDIR or /tmp.
  static absl::StatusOr<std::unique_ptr<DevDirectory>> Make();
  ~DevDirectory();
  DevDirectory(const DevDirectory&) = delete;
  DevDirectory& operator=(const DevDirectory&) = delete;

  const std::string& path() const { return path_; }
  void Keep() { is_kept_ = true; }

 private:
  explicit DevDirectory(std::string path);

  const std::string path_;
  bool is_kept_ = false;
};

}  // namespace paramo::cli
