#include "client/loading/width_history.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/saved_model.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::serving {

WidthHistory::WidthHistory(const versions::Registry& registry,
                           std::string model)
    : registry_(registry), model_(std::move(model)) {}

absl::Status WidthHistory::CheckUnchanged(const LoadedVersion& version,
                                          const LayeredTable& table) {
  const MutexLock lock(mu_);
  if (is_outdated_.exchange(false) || version.number > last_read_) {
    const absl::Status read = ReadNewVersions();
    if (!read.ok()) {
      MarkOutdated();
      return Annotate(read,
                      "set `dim` in the request, because the table's width in "
                      "the other versions is unknown");
    }
  }
  // An entry may have a table of another name in another version.
  for (const auto& [entry, name] : version.records.tables) {
    if (name == table.name) PARAMO_RETURN_IF_ERROR(CheckName(entry, table.dim));
  }
  return CheckName(table.name, table.dim);
}

absl::Status WidthHistory::ReadNewVersions() {
  PARAMO_ASSIGN_OR_RETURN(const versions::VersionList list, registry_.Fetch());
  for (const auto& [number, version] : list.versions) {
    if (number <= last_read_) continue;
    const absl::Status read = ReadWidths(version);
    // Retention may have deleted the version meanwhile.
    if (!absl::IsNotFound(read)) PARAMO_RETURN_IF_ERROR(read);
    last_read_ = number;
  }
  return absl::OkStatus();
}

absl::Status WidthHistory::ReadWidths(const versions::Version& version) {
  if (version.shapes_hash && shapes_hashes_.contains(*version.shapes_hash)) {
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(const model::SavedModel saved,
                          model::ReadSavedVersion(registry_, version, model_));
  for (const auto& [name, table] : saved.tables) {
    widths_[name].emplace(table.spec.dim, version.number);
  }
  bool hash_covers_widths = version.shapes_hash.has_value();
  for (const ModelEntry& entry : saved.model.info.entries) {
    if (!entry.spec) continue;
    widths_[entry.name].emplace(entry.spec->dim, version.number);
    hash_covers_widths &= entry.unused || entry.shape.has_value();
  }
  if (hash_covers_widths) shapes_hashes_.insert(*version.shapes_hash);
  return absl::OkStatus();
}

absl::Status WidthHistory::CheckName(const std::string& name,
                                     uint32_t dim) const {
  const auto found = widths_.find(name);
  if (found == widths_.end()) return absl::OkStatus();
  for (const auto& [width, number] : found->second) {
    if (width == dim) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "set `dim` in the request to the width of the queries, because ",
        Printable(name), " has dim ", dim, " here and dim ", width,
        " in version ", number));
  }
  return absl::OkStatus();
}

}  // namespace paramo::serving
