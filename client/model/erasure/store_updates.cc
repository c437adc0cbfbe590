#include "client/model/erasure/store_updates.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/model/names.h"
#include "client/model/version_store.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/snapshot/erasures/store_survey.h"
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

bool IsMissingStore(const std::string& url) {
  const auto store = OpenBlobStore(url);
  return store.ok() && absl::IsNotFound(erasure::CheckIsStore(**store));
}

bool IsInFolders(const std::string& url, const std::set<std::string>& folders) {
  return std::ranges::any_of(folders, [&](const std::string& folder) {
    return (url + "/").starts_with(folder + "/");
  });
}

bool IsUnfinished(const StoreOutcomes::value_type& store) {
  return absl::IsDeadlineExceeded(store.second);
}

}  // namespace

absl::Status StoreUpdates::FindOwnTargets(const ErasureScope& scope) {
  for (const std::string& url : options_.forget_stores) {
    PARAMO_ASSIGN_OR_RETURN(const auto normalized, NormalizeStoreUrl(url));
    forgotten_.insert(normalized);
  }
  // That option speaks for all tables, so the list needs every model's folder.
  std::set<std::string> listed = scope.owners;
  if (options_.no_other_stores && !options_.stores.empty()) {
    const auto models = ListModels(cluster_);
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(models.status()));
    for (const ModelInfo& model : *models) listed.insert(model.name);
  }
  for (const std::string& url : options_.stores) {
    PARAMO_ASSIGN_OR_RETURN(const auto all, ListUsedFolders(url, listed));
    if (all.empty()) {
      return absl::NotFoundError(
          absl::StrCat("the store ", Printable(url),
                       " has no snapshots, and no versions of the model"));
    }
    added_.insert_range(all);
    PARAMO_ASSIGN_OR_RETURN(const auto own, ListUsedFolders(url, scope.owners));
    targets_.insert_range(own);
  }
  return absl::OkStatus();
}

absl::Status StoreUpdates::Start(LogCounts logs, const ErasureScope& scope) {
  logs_ = std::move(logs);
  is_dropped_ = scope.tables.empty();
  v1::ShareErasuresRequest request;
  request.set_is_first(true);
  request.mutable_forget_stores()->Add(forgotten_.begin(), forgotten_.end());
  PARAMO_ASSIGN_OR_RETURN(const StoreOutcomes known, Poll(request));
  const auto is_shared = [&](const auto& log) { return logs_.contains(log); };
  if (std::ranges::none_of(scope.logs, is_shared)) return absl::OkStatus();
  for (const std::string& folder : ListVersionFolders(cluster_, scope)) {
    if (known.contains(folder) || forgotten_.contains(folder)) continue;
    // A complete list lacks a missing store because it has been forgotten.
    if (!known.contains("") && IsMissingStore(folder)) continue;
    targets_.insert(folder);
    if (known.contains("")) added_.insert(folder);
  }
  for (const std::string& url : targets_) {
    const absl::StatusOr<bool> copied = CopyLogs(url, scope);
    if (copied.value_or(true)) own_[url] = copied.status();
  }
  return absl::OkStatus();
}

absl::StatusOr<StoreOutcomes> StoreUpdates::Finish() {
  PARAMO_ASSIGN_OR_RETURN(StoreOutcomes stores, Await());
  PARAMO_RETURN_IF_ERROR(AmendList(stores));
  return stores;
}

absl::StatusOr<StoreOutcomes> StoreUpdates::Await() {
  const Deadline deadline = patience_.StartWait();
  absl::Duration noted_at = patience_.clock().Now();
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(StoreOutcomes stores, Poll({}));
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

absl::Status StoreUpdates::AmendList(StoreOutcomes& stores) {
  v1::ShareErasuresRequest request;  // without a count, so it starts no copy
  for (const std::string& url : added_) {
    if (!forgotten_.contains(url)) request.add_add_stores(url);
  }
  for (const auto& [url, outcome] : stores) {
    if (absl::IsNotFound(outcome) && IsInFolders(url, forgotten_)) {
      request.add_forget_stores(url);
    }
  }
  if (options_.no_other_stores) request.add_forget_stores("");
  if (logs_.empty() || request.ByteSizeLong() == 0) return absl::OkStatus();
  for (const std::string& url : request.forget_stores()) stores.erase(url);
  request.set_log(logs_.begin()->first);
  client::Control& control = cluster_.core().control();
  return control.ShareErasures(request, patience_.timeout()).status();
}

absl::StatusOr<StoreOutcomes> StoreUpdates::Poll(
    v1::ShareErasuresRequest request) {
  StoreOutcomes stores;
  request.set_searches_stores(is_dropped_);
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

absl::StatusOr<bool> StoreUpdates::CopyLogs(const std::string& url,
                                            const ErasureScope& scope) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  PARAMO_RETURN_IF_ERROR(erasure::CheckIsStore(*store));
  if (is_dropped_) {
    PARAMO_ASSIGN_OR_RETURN(
        const bool has_table,
        erasure::HasTablesOfLog(*store, *scope.logs.begin(),
                                erasure::Survey::kAllVersions));
    if (!has_table) return false;
  }
  client::ClusterRuns source(cluster_, options_.cancelled);
  erasure::StoreRuns target(*store);
  for (const std::string& log : scope.logs) {
    PARAMO_RETURN_IF_ERROR(target.CopyFrom(source, log));
  }
  return true;
}

}  // namespace paramo::model
