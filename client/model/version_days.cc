#include "client/model/version_days.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/model/saved_model.h"
#include "common/base/status.h"

namespace paramo::model {
namespace {

bool IsKnownToHaveDays(const versions::Version& version) {
  return version.day_count > 0 || version.day != 0;
}

absl::StatusOr<versions::RolledBackDays> FetchRolledBackDays(
    const versions::Registry& registry, const versions::VersionList& list,
    const std::string& name, const std::string& alias) {
  versions::RolledBackDays groups;
  if (list.rolled_back.contains(alias)) groups = list.rolled_back.at(alias);
  for (const versions::Version* old : ListOldRollbacks(list, alias)) {
    PARAMO_ASSIGN_OR_RETURN(const versions::DayList own,
                            ReadVersionDays(registry, *old, name));
    if (!own.days.empty()) groups.push_back({own.days.back()});
  }
  return groups;
}

}  // namespace

absl::StatusOr<versions::DayList> ReadVersionDays(
    const versions::Registry& registry, const versions::Version& version,
    const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(SavedModel saved,
                          ReadSavedVersion(registry, version, name));
  return versions::ParseDayList(saved.records[versions::kDaysRecord].value);
}

std::vector<const versions::Version*> ListOldRollbacks(
    const versions::VersionList& list, const std::string& alias) {
  std::vector<const versions::Version*> found;
  for (const versions::AliasMove& move : list.history) {
    const auto from = list.versions.find(move.from);
    if (move.alias == alias && move.action == "rollback" &&
        from != list.versions.end() && from->second.day != 0 &&
        from->second.last_days.empty()) {
      found.push_back(&from->second);
    }
  }
  return found;
}

absl::Status CheckKeepsDays(const versions::Registry& registry,
                            const versions::VersionList& list,
                            const std::string& name, const std::string& alias,
                            const versions::Version& version) {
  const absl::StatusOr<versions::Version> present = list.Find(alias);
  if (present.ok() && present->number == version.number) {
    return absl::OkStatus();
  }
  // Most models have no days, and their records may be large.
  if (!IsKnownToHaveDays(version) &&
      !(present.ok() && IsKnownToHaveDays(*present))) {
    return absl::OkStatus();
  }
  versions::DayList before;
  if (present.ok()) {
    auto days = ReadVersionDays(registry, *present, name);
    PARAMO_RETURN_IF_ERROR(Annotate(
        days.status(), "reading the alias's days, which --change-days skips"));
    before = *std::move(days);
  }
  PARAMO_ASSIGN_OR_RETURN(const versions::DayList after,
                          ReadVersionDays(registry, version, name));
  PARAMO_ASSIGN_OR_RETURN(const versions::RolledBackDays rolled_back,
                          FetchRolledBackDays(registry, list, name, alias));
  const versions::Days dropped =
      ListMissingDays(before.days, after.days, versions::kDaysMax);
  versions::Days returned =
      ListMissingDays(after.days, before.days, versions::kDaysMax);
  std::erase_if(returned, [&](const versions::Day& day) {
    return FindRolledBack(rolled_back, day.rows) == nullptr;
  });
  std::vector<std::string> effects;
  if (!dropped.empty()) effects.push_back("drop " + DescribeDays(dropped));
  if (!returned.empty()) {
    effects.push_back(
        absl::StrCat("undo the rollback of ", DescribeDays(returned)));
  }
  if (effects.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "version ", version.number, " is not promoted to ", alias,
      ", because that would ", absl::StrJoin(effects, " and "),
      ". To consent, add --change-days, or change_days=True in Python. To add "
      "a day to the present version, repeat that day's command with --accept"));
}

}  // namespace paramo::model
