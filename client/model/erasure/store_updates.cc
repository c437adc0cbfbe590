#include "client/model/erasure/store_updates.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/model/names.h"
#include "client/model/version_store.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "common/versions/registry.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::model {
namespace {

// Returns the normalized URLs of `url` and of the models' folders in it, as far
// as they have snapshots.
absl::StatusOr<std::vector<std::string>> ListUsedFolders(
    const std::string& url, const std::set<std::string>& models) {
  std::vector<std::string> folders = {url};
  for (const std::string& name : models) {
    PARAMO_ASSIGN_OR_RETURN(folders.emplace_back(),
                            versions::Registry::UrlOf(url, name));
  }
  std::vector<std::string> used;
  for (const std::string& folder : folders) {
    PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(folder));
    const auto names = SnapshotRepository(*store).Names();
    if (absl::IsNotFound(names.status())) continue;
    PARAMO_RETURN_IF_ERROR(names.status());
    if (!names->empty()) used.push_back(store->url());
  }
  return used;
}

// A coordinator that has lost its own store knows none of these.
std::vector<std::string> ListVersionFolders(Cluster& cluster,
                                            const ErasureScope& scope) {
  std::vector<std::string> folders;
  for (const std::string& name : scope.owners) {
    const auto table = cluster.OpenTable(TableName(name, kStoreSuffix));
    if (!table.ok()) continue;
    const auto url = ReadVersionStore(cluster, name, table->info());
    const auto folder = url.ok() ? versions::Registry::UrlOf(*url, name) : url;
    if (folder.ok()) folders.push_back(*folder);
  }
  return folders;
}

bool IsUnfinished(const StoreOutcomes::value_type& store) {
  return absl::IsDeadlineExceeded(store.second);
}

}  // namespace

absl::Status StoreUpdates::FindOwnTargets(const ErasureScope& scope) {
  for (const std::string& url : options_.stores) {
    PARAMO_ASSIGN_OR_RETURN(const auto folders,
                            ListUsedFolders(url, scope.owners));
    if (folders.empty()) {
      return absl::NotFoundError(
          absl::StrCat("the store ", Printable(url),
                       " has no snapshots, and no versions of the model"));
    }
    for (const std::string& folder : folders) own_[folder];
  }
  return absl::OkStatus();
}

absl::Status StoreUpdates::Start(LogCounts logs, const ErasureScope& scope) {
  logs_ = std::move(logs);
  const auto is_shared = [&](const auto& log) { return logs_.contains(log); };
  if (std::ranges::none_of(scope.logs, is_shared)) own_.clear();
  PARAMO_ASSIGN_OR_RETURN(const StoreOutcomes known, Poll(/*is_first=*/true));
  if (std::ranges::any_of(scope.logs, is_shared)) {
    for (const std::string& folder : ListVersionFolders(cluster_, scope)) {
      const auto names_folder = [&](const std::string& url) {
        return NormalizeStoreUrl(url).value_or(url) == folder;
      };
      if (!known.contains(folder) &&
          std::ranges::none_of(options_.forget_stores, names_folder)) {
        own_[folder];
      }
    }
  }
  for (auto& [url, outcome] : own_) outcome = CopyLogs(url, scope);
  return absl::OkStatus();
}

absl::StatusOr<StoreOutcomes> StoreUpdates::Finish() {
  const Deadline deadline = patience_.StartWait();
  absl::Duration noted_at = patience_.clock().Now();
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(StoreOutcomes stores, Poll(/*is_first=*/false));
    for (const auto& [url, outcome] : own_) {
      if (outcome.ok() || !stores.contains(url)) stores[url] = outcome;
    }
    const auto slow = std::ranges::find_if(stores, IsUnfinished);
    if (slow == stores.end() ||
        !deadline.SleepBeforeRetry(Patience::kPollPeriod)) {
      return stores;
    }
    PARAMO_RETURN_IF_ERROR(patience_.CheckWanted());
    if (patience_.clock().Now() - noted_at >= Patience::kNotePeriod) {
      noted_at = patience_.clock().Now();
      patience_.Note("waiting for the store " + Printable(slow->first));
    }
  }
}

absl::StatusOr<StoreOutcomes> StoreUpdates::Poll(bool is_first) {
  StoreOutcomes stores;
  v1::ShareErasuresRequest request;
  request.set_is_first(is_first);
  for (const std::string& url : options_.forget_stores) {
    PARAMO_ASSIGN_OR_RETURN(*request.add_forget_stores(),
                            NormalizeStoreUrl(url));
  }
  // The coordinator does not learn the stores of the options, so the next
  // erasure must name them again.
  if (is_first && options_.no_other_stores && options_.stores.empty()) {
    request.add_forget_stores("");
  }
  for (const auto& [log, count] : logs_) {
    request.set_log(log);
    request.set_count(count);
    PARAMO_ASSIGN_OR_RETURN(
        const auto reply,
        cluster_.core().control().ShareErasures(request, patience_.timeout()));
    for (const auto& store : reply->stores()) {
      const auto code = static_cast<absl::StatusCode>(store.error_code());
      stores[store.url()].Update(
          store.done()
              ? absl::Status(code, store.error())
              : absl::DeadlineExceededError("it was busy when --wait ended"));
    }
  }
  return stores;
}

absl::Status StoreUpdates::CopyLogs(const std::string& url,
                                    const ErasureScope& scope) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  client::ClusterRuns source(cluster_, options_.cancelled);
  erasure::StoreRuns target(*store);
  for (const std::string& log : scope.logs) {
    PARAMO_RETURN_IF_ERROR(target.CopyFrom(source, log));
  }
  return absl::OkStatus();
}

}  // namespace paramo::model
