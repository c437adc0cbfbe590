#include "client/snapshot/lost_settings.h"

#include <algorithm>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "absl/time/time.h"
#include "client/core/core.h"
#include "common/base/log.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::client {
namespace {

std::string DescribeQuotaCommand(const v1::Quota& quota) {
  std::string command = "paramo quota set " + quota.prefix();
  if (quota.stored_bytes() > 0) {
    absl::StrAppend(&command, " --bytes ", quota.stored_bytes());
  }
  if (quota.bytes_per_second() > 0) {
    absl::StrAppend(&command, " --rate ", quota.bytes_per_second());
  }
  return command;
}

std::string DescribeScheduleCommand(const v1::SnapshotSchedule& schedule) {
  std::string command = absl::StrCat("paramo snapshot schedule ",
                                     schedule.name(), " --to ", schedule.url());
  for (const std::string& table : schedule.tables()) {
    absl::StrAppend(&command, " --table ", table);
  }
  const auto add_time = [&](const char* flag, double seconds) {
    if (seconds == 0) return;
    absl::StrAppend(&command, flag,
                    absl::FormatDuration(absl::Seconds(seconds)));
  };
  add_time(" --every ", schedule.interval_seconds());
  add_time(" --mtbf ", schedule.mtbf_seconds());
  add_time(" --rewrite-after ", schedule.rewrite_after_seconds());
  if (schedule.keep() > 0) {
    absl::StrAppend(&command, " --keep ", schedule.keep());
  }
  return command;
}

std::string DescribeLostSetting(const std::string& setting,
                                const std::string& command) {
  constexpr size_t kCommandBytesMax = size_t{128} << 10;  // two schedules
  return absl::StrCat(Printable(setting),
                      " of the snapshot's cluster is missing here; if this "
                      "cluster replaces that one, run `",
                      Printable(command, kCommandBytesMax), "`");
}

bool HasTableUnder(const v1::Manifest& manifest, const std::string& prefix) {
  return absl::c_any_of(manifest.tables(), [&](const auto& table) {
    return table.spec().name().starts_with(prefix);
  });
}

bool SavesTableOf(const v1::SnapshotSchedule& schedule,
                  const v1::Manifest& manifest) {
  if (schedule.tables().empty()) {
    return HasTableUnder(manifest, schedule.prefix());
  }
  return absl::c_any_of(manifest.tables(), [&](const auto& table) {
    return std::ranges::contains(schedule.tables(), table.spec().name());
  });
}

// A listing that fails counts as empty, because a spare warning is harmless.
void WarnOfLostQuotas(Core& core, const v1::Manifest& manifest, bool is_whole,
                      std::vector<std::string>& warnings) {
  const auto live = core.control().ListQuotas(core.Deadline({}));
  for (const v1::Quota& quota : manifest.settings().quotas()) {
    const auto is_same = [&](const v1::QuotaUse& use) {
      return use.quota().prefix() == quota.prefix();
    };
    if ((live.ok() && absl::c_any_of((*live)->quotas(), is_same)) ||
        !(is_whole || HasTableUnder(manifest, quota.prefix()))) {
      continue;
    }
    warnings.push_back(DescribeLostSetting("quota " + quota.prefix(),
                                           DescribeQuotaCommand(quota)));
  }
}

void WarnOfLostSchedules(Core& core, const v1::Manifest& manifest,
                         bool is_whole, std::vector<std::string>& warnings) {
  const auto live = core.control().ListSchedules(core.Deadline({}));
  for (const std::string& bytes : manifest.settings().schedules()) {
    v1::SnapshotSchedule schedule;
    const auto is_same = [&](const v1::ScheduleStatus& status) {
      return status.schedule().name() == schedule.name();
    };
    if (!schedule.ParseFromString(bytes) ||
        (live.ok() && absl::c_any_of((*live)->schedules(), is_same)) ||
        !(is_whole || SavesTableOf(schedule, manifest))) {
      continue;
    }
    warnings.push_back(DescribeLostSetting("schedule " + schedule.name(),
                                           DescribeScheduleCommand(schedule)));
    if (schedule.prefix().empty()) continue;
    absl::StrAppend(&warnings.back(), " with a certificate for the prefix ",
                    Printable(schedule.prefix()));
  }
}

}  // namespace

std::vector<std::string> WarnOfLostSettings(Core& core,
                                            const v1::Manifest& manifest,
                                            const RestoreOptions& options) {
  if (manifest.cluster_id() == core.view().map()->cluster_id() ||
      !options.prefix.empty() || !options.rename.empty()) {
    return {};
  }
  const bool is_whole = options.tables.empty();
  if (!manifest.has_settings() && is_whole) {
    return {
        "a restore sets no quotas and no snapshot schedules, and this "
        "snapshot is too old to list those of its cluster; check `paramo "
        "quota list` and `paramo snapshot schedules`"};
  }
  std::vector<std::string> warnings;
  if (!manifest.settings().quotas().empty()) {
    WarnOfLostQuotas(core, manifest, is_whole, warnings);
  }
  if (!manifest.settings().schedules().empty()) {
    WarnOfLostSchedules(core, manifest, is_whole, warnings);
  }
  return warnings;
}

}  // namespace paramo::client
