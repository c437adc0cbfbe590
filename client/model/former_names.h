// The record in which a model remembers what its tables were called before a
// rename. Its versions and snapshots of that time still have those names.
#pragma once

#include <set>
#include <string>
#include <utility>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "paramo/cluster.h"

namespace paramo::model {

inline constexpr char kFormerNamesRecord[] = "former_names";

// A copy or a branch carries the record along, but has other table names, so
// the record says nothing about its tables. Threads: one.
class FormerNames {
 public:
  // Errors: those of Records
  static absl::StatusOr<FormerNames> Fetch(Cluster& cluster,
                                           const std::string& model);

  // Adds the well-formed lines of a record.
  void Merge(absl::string_view record);
  // Keeps what it knows of `from`, because the rename may still fail.
  void AddRename(const std::string& from, const std::string& to);

  std::set<std::string> Of(const std::string& table) const;
  std::string Format() const;

 private:
  std::set<std::pair<std::string, std::string>> pairs_;  // name, former name
};

}  // namespace paramo::model
