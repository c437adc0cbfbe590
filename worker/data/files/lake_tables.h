// Recognizes Delta Lake, Iceberg and Hudi tables. Their folders also hold
// deleted and replaced rows, which a reader of plain folders cannot skip.
#pragma once

#include <functional>
#include <set>
#include <string>
#include <utility>
#include <vector>

namespace paramo {

// Examines each folder once. Threads: one.
class LakeTableCheck {
 public:
  // Returns names in a folder, which ends in a slash and need not exist. The
  // first thousand suffice. A folder that cannot be listed has none.
  using List =
      std::function<std::vector<std::string>(const std::string& folder)>;

  // Messages put `origin` before a path.
  LakeTableCheck(std::string origin, List list)
      : origin_(std::move(origin)), list_(std::move(list)) {}

  // `path` starts at the root of the file system or bucket, without a slash.
  // Adds a refusal for each new folder above it that is a table.
  void Check(const std::string& path, std::set<std::string>& refusals);

 private:
  void CheckFolder(const std::string& folder,
                   std::set<std::string>& refusals) const;

  const std::string origin_;
  const List list_;
  std::set<std::string> checked_;
};

}  // namespace paramo
