#include "worker/data/files/lake_tables.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo {
namespace {

bool IsAnyName(const std::string&) { return true; }

// Other data sets also have folders named `metadata`.
bool IsIcebergName(const std::string& name) {
  return absl::StrContains(name, ".metadata.json") ||
         name.ends_with("-m0.avro") ||
         (name.starts_with("snap-") && name.ends_with(".avro"));
}

constexpr struct {
  const char* name;
  const char* library;
  const char* log;
  bool (*in_log)(const std::string&);
} kLakeFormats[] = {
    {"a Delta Lake", "deltalake", "_delta_log/", IsAnyName},
    {"a Hudi", "hudi", ".hoodie/", IsAnyName},
    {"an Iceberg", "pyiceberg", "metadata/", IsIcebergName},
};

}  // namespace

absl::Status LakeTableCheck::Check(const std::string& path) {
  size_t size = 0;
  do {
    const auto [folder, added] = checked_.insert(path.substr(0, size));
    if (added) PARAMO_RETURN_IF_ERROR(CheckFolder(*folder));
    size = path.find('/', size) + 1;
  } while (size > 0);
  return absl::OkStatus();
}

absl::Status LakeTableCheck::CheckFolder(const std::string& folder) const {
  for (const auto& format : kLakeFormats) {
    PARAMO_ASSIGN_OR_RETURN(const auto names, list_(folder + format.log));
    if (std::ranges::none_of(names, format.in_log)) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        origin_, folder, " is ", format.name,
        " table, whose folder also holds deleted and replaced rows; list its "
        "live files with the Python package ",
        format.library,
        " and give that list as \"@live.txt\" (docs/data.md, \"Lake "
        "tables\")"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
