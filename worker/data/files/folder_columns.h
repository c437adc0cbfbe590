// Folders named NAME=VALUE, as Hive, Spark and pandas write partitions.
#pragma once

#include <string>
#include <vector>

#include "absl/strings/string_view.h"

namespace paramo {

// Appends the name of each such folder in `path` to a file's own `columns`, and
// returns their values. The file wins over a folder of the same name, and an
// inner folder over an outer.
std::vector<std::string> AddFolderColumns(absl::string_view path,
                                          std::vector<std::string>& columns);

}  // namespace paramo
