#include "client/loading/local_version.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/loading/version_loader.h"
#include "client/loading/version_rows.h"
#include "common/base/resources.h"
#include "common/base/status.h"

namespace paramo::serving {
namespace {

// Each member uses those above it.
struct VersionHolder {
  VersionHolder(versions::Registry opened, const LocalVersionOptions& options)
      : registry(std::move(opened)),
        loader(registry,
               {.model = options.model,
                .sharding = {},
                .approximate = {},
                .memory_bytes_max = AvailableMemory() / 2,
                .data_dir = options.data_dir,
                .read_threads = std::min<size_t>(options.threads, 8),
                .scores = true},
               metrics) {}

  const versions::Registry registry;
  MetricsRegistry metrics;
  VersionLoader loader;
  VersionPtr version;
};

}  // namespace

absl::StatusOr<LocalVersion> LoadLocalVersion(
    const LocalVersionOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(
      auto registry, versions::Registry::Open(options.store, options.model));
  PARAMO_ASSIGN_OR_RETURN(const auto published,
                          registry.Resolve(options.reference));
  const uint64_t number = published.number;
  // Shared by the copies of the result's `rows`.
  const auto holder =
      std::make_shared<VersionHolder>(std::move(registry), options);
  VersionPtr unfinished;
  const auto loaded =
      holder->loader.Load(number, {.proceed = options.proceed}, unfinished);
  PARAMO_RETURN_IF_ERROR(
      Annotate(loaded.status(), absl::StrCat("loading version ", number)));
  holder->version = *loaded;
  const auto rows = [holder](const auto& entries, const auto& keys) {
    return LocalRowsOf(*holder->version)(entries, keys);
  };
  return LocalVersion{number, holder->version->model, rows};
}

}  // namespace paramo::serving
