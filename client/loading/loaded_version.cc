#include "client/loading/loaded_version.h"

#include "absl/strings/str_cat.h"
#include "common/base/log.h"

namespace paramo::serving {

absl::StatusOr<const LayeredTable*> LoadedVersion::FindTable(
    const std::string& name) const {
  auto table = tables.find(name);
  if (table == tables.end() && records.tables.contains(name)) {
    table = tables.find(records.tables.at(name));
  }
  if (table != tables.end()) return &table->second;
  return absl::NotFoundError(absl::StrCat("version ", number, " has no table `",
                                          Printable(name, 128), "`"));
}

bool LoadedVersion::HasDamagedLayer() const {
  for (const auto& [name, table] : tables) {
    for (const LayeredTable::Level& level : table.levels) {
      if (level.layer->damaged()) return true;
    }
  }
  return records.blocks->damaged();
}

}  // namespace paramo::serving
