#include "server/coordinator/snapshots/losses.h"

#include <algorithm>
#include <vector>

#include "absl/algorithm/container.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "common/routing/write_mark.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

constexpr char kModelRecordsSuffix[] = ".model";

// Returns the model among `tables` with the longest name that `table` extends,
// or "". The names are those of docs/formats/model_manifest.md.
std::string FindOwningModel(const std::string& table,
                            const std::set<std::string>& tables) {
  std::string owner;
  for (size_t end = table.find('.'); end != std::string::npos;
       end = table.find('.', end + 1)) {
    const std::string records = table.substr(0, end) + kModelRecordsSuffix;
    if (tables.contains(records)) owner = records;
  }
  return owner;
}

}  // namespace

bool MayBeReplaced(const v1::Manifest& manifest,
                   const TablesAroundCut& tables) {
  const auto was_dropped_unsaved = [&](const std::string& table) {
    return tables.planned.contains(table) && !tables.now.contains(table);
  };
  const auto has_left_its_model = [&](const std::string& table) {
    return !tables.planned.contains(table) && !tables.now.contains(table) &&
           !FindOwningModel(table, tables.planned).empty();
  };
  return absl::c_any_of(manifest.left_out_tables(), was_dropped_unsaved) ||
         absl::c_any_of(tables.before, has_left_its_model);
}

Losses FindLosses(const v1::Manifest& manifest, const TablesAroundCut& tables) {
  std::set<std::string> known = tables.planned;
  known.insert(tables.after.begin(), tables.after.end());
  const auto planned_model_of = [&](const std::string& table) {
    std::string model = FindOwningModel(table, known);
    if (!tables.planned.contains(model)) model.clear();
    return model;
  };
  Losses losses;
  std::set<std::string> unsaved(manifest.left_out_tables().begin(),
                                manifest.left_out_tables().end());
  std::set<std::string> shrunk_models;
  for (const std::string& table : tables.before) {
    if (tables.planned.contains(table)) continue;
    shrunk_models.insert(planned_model_of(table));
  }
  for (const std::string& table : tables.after) {
    if (tables.planned.contains(table)) continue;
    const std::string model = planned_model_of(table);
    losses.has_grown_model |= !model.empty();
    // The cut may lie between a drop and the creation of the replacement.
    if (tables.before.contains(table) ||
        (!model.empty() && shrunk_models.contains(model))) {
      unsaved.insert(table);
    }
  }
  for (const std::string& table : tables.planned) {
    // The cut lies within an upload that has ended since.
    if (absl::EndsWith(table, kWriteMarkSuffix) &&
        !tables.now.contains(table)) {
      unsaved.insert(table);
    }
  }
  std::set<std::string> partly_saved;
  for (const v1::ManifestTable& table : manifest.tables()) {
    partly_saved.insert(planned_model_of(table.spec().name()));
  }
  for (const std::string& table : unsaved) {
    const std::string model = planned_model_of(table);
    const bool existed =
        tables.planned.contains(table) || tables.before.contains(table);
    if (tables.now.contains(model)) {
      losses.missing.insert(model);
    } else if (existed && tables.now.contains(table)) {
      losses.missing.insert(table);
    } else if (!model.empty() && partly_saved.contains(model)) {
      losses.has_remnant = true;
    }
  }
  return losses;
}

bool HasWhole(const v1::Manifest& manifest, const std::string& name) {
  return !std::ranges::contains(manifest.missing(), name) &&
         absl::c_any_of(manifest.tables(), [&](const auto& table) {
           return table.spec().name() == name;
         });
}

std::string ShortenModelName(const std::string& name) {
  return std::string(absl::StripSuffix(name, kModelRecordsSuffix));
}

std::string NameModelOrTable(const std::string& name) {
  return absl::StrCat(name.ends_with(kModelRecordsSuffix) ? "model " : "table ",
                      ShortenModelName(name));
}

absl::Status CheckNothingMissing(const v1::Manifest& manifest) {
  constexpr int kShownMax = 5;
  if (manifest.missing().empty()) return absl::OkStatus();
  std::vector<std::string> names;
  for (int i = 0; i < std::min(manifest.missing_size(), kShownMax); ++i) {
    names.push_back(NameModelOrTable(manifest.missing(i)));
  }
  if (const int more = manifest.missing_size() - kShownMax; more > 0) {
    names.push_back(absl::StrCat("and ", more, " more"));
  }
  return absl::AbortedError(absl::StrCat(
      "snapshot ", manifest.name(), " lacks all or part of ",
      absl::StrJoin(names, ", "),
      ", because tables were replaced again and again while it was written; "
      "it has everything else"));
}

}  // namespace paramo
