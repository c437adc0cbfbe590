#include "common/blob/store_locations.h"

#include <filesystem>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/config.h"

namespace paramo {
namespace {

absl::StatusOr<std::string> ResolveLinks(absl::string_view url) {
  PARAMO_ASSIGN_OR_RETURN(std::string normal, NormalizeStoreUrl(url));
  if (!normal.starts_with('/')) return normal;
  std::error_code error;
  std::string path = std::filesystem::weakly_canonical(normal, error);
  if (!error) return path;
  return ErrnoStatus(error.value(), "cannot resolve " + Printable(normal));
}

}  // namespace

void DeclareStoreLocations(Config& config, StoreLocations& allowed) {
  config
      .Texts("snapshot-locations", allowed,
             "write snapshots only below these directories or s3:// prefixes")
      .Unit("STORE,...")
      .Rare();
  config.Check([&allowed]() -> absl::Status {
    for (std::string& location : allowed) {
      const auto normal = NormalizeStoreUrl(location);
      PARAMO_RETURN_IF_ERROR(Annotate(normal.status(), "--snapshot-locations"));
      location = *normal;
    }
    return absl::OkStatus();
  });
}

absl::Status CheckStoreLocation(const StoreLocations& allowed,
                                absl::string_view url) {
  if (allowed.empty()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const std::string normal, NormalizeStoreUrl(url));
  for (const std::string& location : allowed) {
    if ((normal + "/").starts_with(location == "/" ? "/" : location + "/")) {
      return absl::OkStatus();
    }
  }
  return absl::PermissionDeniedError(
      absl::StrCat(Printable(normal), " is outside --snapshot-locations (",
                   absl::StrJoin(allowed, ", "),
                   "); use one of those stores, or add this one to that flag "
                   "of the coordinator and of the servers that have it"));
}

absl::StatusOr<std::unique_ptr<BlobStore>> OpenAllowedStore(
    const StoreLocations& allowed, absl::string_view url) {
  if (allowed.empty()) return OpenBlobStore(url);
  PARAMO_RETURN_IF_ERROR(CheckStoreLocation(allowed, url));
  StoreLocations resolved;
  for (const std::string& location : allowed) {
    resolved.push_back(ResolveLinks(location).value_or(location));
  }
  PARAMO_ASSIGN_OR_RETURN(const std::string target, ResolveLinks(url));
  PARAMO_RETURN_IF_ERROR(CheckStoreLocation(resolved, target));
  return OpenBlobStore(url);
}

}  // namespace paramo
