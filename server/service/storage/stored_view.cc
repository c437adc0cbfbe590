#include "server/service/storage/stored_view.h"

#include <algorithm>
#include <string>
#include <utility>

#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/startup/stored_rows.h"

namespace paramo {

absl::Status StoredView::Store(std::shared_ptr<const ClusterView> view) {
  MutexLock lock(mu_);
  return Write(std::move(view));
}

void StoredView::RetryStore() {
  MutexLock lock(mu_);
  if (unstored_ != nullptr) Write(unstored_).IgnoreError();
}

absl::Status StoredView::Write(std::shared_ptr<const ClusterView> view) {
  PARAMO_ASSIGN_OR_RETURN(const v1::ClusterState last, LastClusterState(meta_));
  v1::ClusterState state = *view->state;
  vanished_.clear();
  for (const v1::Table& table : last.tables()) {
    if (view->tables.contains(table.id())) continue;
    vanished_.push_back(table.id());
    *state.add_tables() = table;
  }
  const std::string bytes = state.SerializeAsString();
  absl::Status stored;
  // A failed write may be readable without being durable.
  if (unstored_ != nullptr || bytes != last.SerializeAsString()) {
    stored = meta_.Put(kLastStateKey, bytes);
  }
  if (stored.ok()) version_.store(view->version);
  unstored_ = stored.ok() ? nullptr : std::move(view);
  return absl::IsResourceExhausted(stored) ? absl::OkStatus() : stored;
}

std::vector<TableId> StoredView::ListVanished() const {
  MutexLock lock(mu_);
  return vanished_;
}

absl::Status StoredView::ForgetTables(const std::set<TableId>& ids) {
  MutexLock lock(mu_);
  PARAMO_ASSIGN_OR_RETURN(v1::ClusterState state, LastClusterState(meta_));
  auto& tables = *state.mutable_tables();
  tables.erase(std::remove_if(tables.begin(), tables.end(),
                              [&](const v1::Table& one) {
                                return ids.contains(one.id());
                              }),
               tables.end());
  std::erase_if(vanished_, [&](TableId id) { return ids.contains(id); });
  return meta_.Put(kLastStateKey, state.SerializeAsString());
}

}  // namespace paramo
