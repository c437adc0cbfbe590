#include "worker/data/files/lake_tables.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"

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

void LakeTableCheck::Check(const std::string& path,
                           std::set<std::string>& refusals) {
  size_t size = 0;
  do {
    const auto [folder, added] = checked_.insert(path.substr(0, size));
    if (added) CheckFolder(*folder, refusals);
    size = path.find('/', size) + 1;
  } while (size > 0);
}

void LakeTableCheck::CheckFolder(const std::string& folder,
                                 std::set<std::string>& refusals) const {
  for (const auto& format : kLakeFormats) {
    const auto names = list_(folder + format.log);
    if (std::ranges::none_of(names, format.in_log)) continue;
    refusals.insert(absl::StrCat(
        origin_, folder, " is ", format.name,
        " table, whose folder also holds deleted and replaced rows; list the "
        "live files with the Python package ",
        format.library,
        " and give that list as \"@live.txt\" (docs/train/data.md, \"Lake "
        "tables\")"));
  }
}

}  // namespace paramo
