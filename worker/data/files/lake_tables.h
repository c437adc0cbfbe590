// Recognizes Delta Lake, Iceberg and Hudi tables. Their folders also hold
// deleted and replaced rows, so they must not be read as plain folders.
#pragma once

#include <functional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"

namespace paramo {

// Examines each folder once. Threads: one.
class LakeTableCheck {
 public:
  // Returns names in a folder, which ends in a slash and need not exist. The
  // first thousand suffice.
  using List = std::function<absl::StatusOr<std::vector<std::string>>(
      const std::string& folder)>;

  // Messages put `origin` before a path.
  LakeTableCheck(std::string origin, List list)
      : origin_(std::move(origin)), list_(std::move(list)) {}

  // `path` starts at the root of the file system or bucket, without a slash.
  // Errors: INVALID_ARGUMENT if a folder above it is a table; those of `list`.
  absl::Status Check(const std::string& path);

 private:
  absl::Status CheckFolder(const std::string& folder) const;

  const std::string origin_;
  const List list_;
  std::set<std::string> checked_;
};

}  // namespace paramo
