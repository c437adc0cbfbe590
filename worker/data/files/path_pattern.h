// Selects data files by their paths, in the same way on a disk and in S3.
#pragma once

#include <cstddef>
#include <set>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo {

// Returns one pattern for each choice of every {a,b}.
// Errors: INVALID_ARGUMENT for more than 4,096 patterns.
absl::StatusOr<std::vector<std::string>> ExpandBraces(const std::string& text);

// A glob without braces. `**` is any number of folders, and a folder stands for
// all files below it. Wildcards skip the names that Spark does not read.
class PathPattern {
 public:
  // The parts of the pattern that the next name may match.
  using State = std::set<size_t>;

  static PathPattern Parse(absl::string_view glob);
  static PathPattern Folder(const std::string& path);

  // The folder before the first wildcard: empty, or ending in a slash.
  const std::string& root() const { return root_; }
  // The text with which all selected paths start.
  std::string Prefix() const;

  // These walk down from root(). Nothing below an empty state is selected.
  State Start() const;
  State Enter(const State& state, const std::string& name) const;
  bool Accepts(const State& state) const {
    return state.contains(parts_.size());
  }

  bool Selects(absl::string_view path) const;

 private:
  void Reach(size_t part, State& state) const;

  std::string root_;
  std::vector<std::string> parts_;
};

}  // namespace paramo
