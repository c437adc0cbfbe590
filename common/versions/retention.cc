#include "common/versions/retention.h"

#include <algorithm>
#include <set>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"

namespace paramo::versions {
namespace {

// Then comes `-` and a random number. Releases up to 0.5.0 wrote a dot.
constexpr char kNameFormat[] = "version-%E4Y%m%d-%H%M%S";
constexpr size_t kNameTimeBytes = sizeof "version-20270101-000000" - 1;
constexpr char kNotesFolder[] = "publishing";

// False also for a name that MakeSnapshotName did not make.
bool IsAbandoned(const std::string& name, absl::Time now) {
  absl::Time named;
  return name.size() > kNameTimeBytes &&
         (name[kNameTimeBytes] == '.' ||
          (name[kNameTimeBytes] == '-' &&
           name.size() == kNameTimeBytes + 17)) &&
         absl::ParseTime(kNameFormat, name.substr(0, kNameTimeBytes), &named,
                         nullptr) &&
         now - named > 2 * kPublishTimeMax;
}

std::string NoteKey(const std::string& snapshot) {
  return absl::StrCat(kNotesFolder, "/", snapshot);
}

absl::StatusOr<std::vector<std::string>> ListAbandonedNotes(BlobStore& store,
                                                            absl::Time now) {
  PARAMO_ASSIGN_OR_RETURN(const auto notes, store.List(kNotesFolder));
  std::vector<std::string> keys;
  for (const BlobInfo& note : notes) {
    if (IsAbandoned(note.key.substr(NoteKey("").size()), now)) {
      keys.push_back(note.key);
    }
  }
  return keys;
}

absl::Time ConfirmedDate(Date now, const VersionList& list) {
  return now.agreed ? now.time : std::min(now.time, DateOfNewest(list));
}

}  // namespace

std::string MakeSnapshotName(absl::Time now) {
  return absl::StrCat(absl::FormatTime(kNameFormat, now, absl::UTCTimeZone()),
                      "-", absl::Hex(MakeRandomId(), absl::kZeroPad16));
}

absl::Time DateOfNewest(const VersionList& list) {
  if (list.versions.empty()) return absl::UnixEpoch();
  return absl::FromUnixMillis(list.versions.rbegin()->second.created_unix_ms);
}

// A failure does not matter here, because the publish reports it better.
void NotePublish(const Registry& registry, const std::string& snapshot) {
  const auto list = registry.FetchRecent();
  if (!list.ok() || list->last_number == 0) return;
  registry.store().Put(NoteKey(snapshot), "").IgnoreError();
}

absl::Status ForgetPublish(const Registry& registry,
                           const std::string& snapshot) {
  return registry.store().Delete(NoteKey(snapshot));
}

absl::Status FinishPublish(const Registry& registry,
                           const std::string& snapshot, const VersionList& list,
                           const std::vector<Version>& expired, Date now) {
  BlobStore& store = registry.store();
  PARAMO_RETURN_IF_ERROR(ForgetPublish(registry, snapshot));
  PARAMO_ASSIGN_OR_RETURN(const auto notes,
                          ListAbandonedNotes(store, ConfirmedDate(now, list)));
  if (expired.empty() && notes.empty() && list.archived_versions > 0) {
    return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(DeleteUnusedSnapshots(registry, expired, now));
  for (const std::string& key : notes)
    PARAMO_RETURN_IF_ERROR(store.Delete(key));
  return absl::OkStatus();
}

absl::Status DeleteUnusedSnapshots(const Registry& registry,
                                   const std::vector<Version>& released,
                                   Date now) {
  const SnapshotRepository repository(registry.store());
  std::set<std::string> unused;
  for (const Version& version : released) unused.insert(version.snapshot);
  PARAMO_ASSIGN_OR_RETURN(const auto names, repository.Names());
  const auto looks_old = [&](const std::string& name) {
    return IsAbandoned(name, now.time);
  };
  if (unused.empty() && std::ranges::none_of(names, looks_old)) {
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(const VersionList list, registry.Fetch());
  for (const std::string& name : names) {
    if (IsAbandoned(name, ConfirmedDate(now, list))) unused.insert(name);
  }
  for (const auto& entry : list.versions) unused.erase(entry.second.snapshot);
  if (unused.empty()) return absl::OkStatus();
  for (const std::string& name : unused) {
    const absl::Status unpinned = repository.SetPinned(name, false);
    if (!absl::IsNotFound(unpinned)) PARAMO_RETURN_IF_ERROR(unpinned);
  }
  return repository.Expire({unused.begin(), unused.end()}, now);
}

}  // namespace paramo::versions
