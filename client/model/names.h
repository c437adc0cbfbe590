// The names of a model's tables and job (docs/formats/model_manifest.md).
#pragma once

#include <string>

#include "absl/strings/string_view.h"

namespace paramo::model {

inline constexpr char kStoreSuffix[] = ".model";
// The tables of a model that old_model.h has yet to convert.
inline constexpr char kLayoutSuffix[] = ".layout";
inline constexpr char kRunSuffix[] = ".run";
inline constexpr char kReplicaSuffix[] = ".replica";

bool IsTableName(absl::string_view name);

// Returns `name` followed by `suffix` if that is a valid table name, and else a
// valid name with a hash of it. Python's `table_name` gives the same result.
std::string TableName(absl::string_view name, absl::string_view suffix = "");

// The job and the group of the model's run.
std::string JobName(absl::string_view model);

// Where a manifest was written, and where it is found.
struct Relocation {
  std::string origin;
  std::string name;

  // Returns what `stored`, a name in the manifest, refers to now.
  std::string Resolve(const std::string& stored) const;
};

}  // namespace paramo::model
