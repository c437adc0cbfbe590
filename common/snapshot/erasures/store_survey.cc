#include "common/snapshot/erasures/store_survey.h"

#include <algorithm>
#include <filesystem>
#include <ranges>

#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::erasure {
namespace {

constexpr size_t kSurveyedVersionsMax = 16;

}  // namespace

absl::Status CheckIsStore(BlobStore& store) {
  PARAMO_ASSIGN_OR_RETURN(const auto names, SnapshotRepository(store).Names());
  if (!names.empty() || !store.url().starts_with('/')) return absl::OkStatus();
  for (const char* folder : {"manifests", "pending"}) {
    std::error_code ignored;
    if (std::filesystem::is_directory(store.UrlOf(folder), ignored)) {
      return absl::OkStatus();
    }
  }
  return absl::NotFoundError("the directory no longer holds a store");
}

absl::StatusOr<bool> HasTablesOfLog(BlobStore& store, const std::string& log,
                                    Survey survey) {
  const SnapshotRepository repository(store);
  PARAMO_ASSIGN_OR_RETURN(const auto names, repository.Names());
  const auto obeys_log = [&](const v1::ManifestTable& table) {
    return std::ranges::contains(ListErasureLogs(table.spec().name()), log);
  };
  size_t versions = 0;
  for (const std::string& name : names | std::views::reverse) {
    if (survey == Survey::kNewestVersions && name.starts_with("version-") &&
        ++versions > kSurveyedVersionsMax) {
      continue;
    }
    const auto manifest = repository.Load(name);
    if (absl::IsNotFound(manifest.status())) continue;
    if (!manifest.ok() || std::ranges::any_of(manifest->tables(), obeys_log)) {
      return true;
    }
  }
  return false;
}

}  // namespace paramo::erasure
