#include "common/versions/retention.h"

#include <set>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"

namespace paramo::versions {
namespace {

constexpr char kNameFormat[] = "version-%E4Y%m%d-%H%M%S.";

// False also for a name that MakeSnapshotName did not make.
bool IsAbandoned(const std::string& name, absl::Time now) {
  absl::Time named;
  return absl::ParseTime(kNameFormat, name.substr(0, name.find('.') + 1),
                         &named, nullptr) &&
         now - named > 2 * kPublishTimeMax;
}

}  // namespace

std::string MakeSnapshotName(absl::Time now) {
  return absl::StrCat(absl::FormatTime(kNameFormat, now, absl::UTCTimeZone()),
                      absl::Hex(MakeRandomId(), absl::kZeroPad16));
}

absl::Status DeleteUnusedSnapshots(const Registry& registry,
                                   const std::vector<Version>& released,
                                   absl::Time now) {
  const SnapshotRepository repository(registry.store());
  std::set<std::string> unused;
  for (const Version& version : released) unused.insert(version.snapshot);
  PARAMO_ASSIGN_OR_RETURN(const auto names, repository.Names());
  for (const std::string& name : names) {
    if (IsAbandoned(name, now)) unused.insert(name);
  }
  PARAMO_ASSIGN_OR_RETURN(const VersionList list, registry.Fetch());
  for (const auto& entry : list.versions) unused.erase(entry.second.snapshot);
  if (unused.empty()) return absl::OkStatus();
  for (const std::string& name : unused) {
    const absl::Status unpinned = repository.SetPinned(name, false);
    if (!absl::IsNotFound(unpinned)) PARAMO_RETURN_IF_ERROR(unpinned);
  }
  return repository.Expire({unused.begin(), unused.end()}, now);
}

}  // namespace paramo::versions
