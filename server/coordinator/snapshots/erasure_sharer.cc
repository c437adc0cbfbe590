#include "server/coordinator/snapshots/erasure_sharer.h"

#include <algorithm>
#include <set>

#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "common/snapshot/erasures/run_source.h"
#include "paramo/v1/monitor.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/core.h"
#include "server/coordinator/snapshots/schedules.h"
#include "server/coordinator/snapshots/written_stores.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr char kNoConsent[] =
    "this cluster has only loaded the table from it, so it may be another "
    "cluster's; name it with --store or --forget-store";

v1::WrittenStores UpdateWrittenStores(Core& core,
                                      const v1::ShareErasuresRequest& request) {
  v1::ListSchedulesReply schedules;
  core.schedules().FillList(&schedules);
  v1::WrittenStores stores;
  core.snapshot_outcomes().EditWrittenStores([&](v1::WrittenStores& list) {
    // Release 0.11.0 may have taken a schedule's last snapshot.
    for (const v1::ScheduleStatus& status : schedules.schedules()) {
      if (request.is_first() && !status.last_snapshot().empty()) {
        NoteWrittenStore(status.schedule().url(), {}, list);
      }
    }
    for (const std::string& url : request.add_stores()) {
      NoteNamedStore(url, list);
    }
    for (const std::string& url : request.forget_stores()) {
      ForgetWrittenStore(url, list);
    }
    stores = list;
  });
  return stores;
}

}  // namespace

void ErasureSharer::SetCluster(OwnCluster cluster) {
  const MutexLock lock(mu_);
  cluster_ = std::move(cluster);
}

void ErasureSharer::Stop() {
  stopping_.store(true, std::memory_order_relaxed);
  interrupter_.Interrupt(absl::ZeroDuration());
}

absl::Status ErasureSharer::Poll(Core& core,
                                 const v1::ShareErasuresRequest& request,
                                 v1::ShareErasuresReply& reply) {
  const std::string& log = request.log();
  if (!core.erasure_logs().Contains(log)) {
    return absl::NotFoundError("there is no erasure log " + Printable(log));
  }
  for (const std::string& url : request.add_stores()) {
    PARAMO_RETURN_IF_ERROR(ValidateStoreUrl(url));
  }
  const v1::WrittenStores stores = UpdateWrittenStores(core, request);
  const MutexLock lock(mu_);
  std::erase_if(tasks_, [&](const auto& entry) {
    return !entry.second.is_running &&
           !std::ranges::contains(stores.stores(), entry.first.second,
                                  &v1::WrittenStores::Store::url);
  });
  for (const v1::WrittenStores::Store& store : stores.stores()) {
    if (store.url().empty()) {
      reply.add_stores()->set_done(true);
      continue;
    }
    const bool has_tables =
        store.has_log_prefix() && log.starts_with(store.log_prefix());
    if (!has_tables && !store.has_unknown_tables()) continue;
    Task& task = tasks_[{log, store.url()}];
    if (store.needs_consent()) {
      task.copied = absl::PermissionDeniedError(kNoConsent);
    } else if (!task.is_running &&
               (request.is_first() || task.count < request.count())) {
      std::optional<erasure::Survey> survey;
      if (!has_tables) survey = erasure::Survey::kNewestVersions;
      if (request.searches_stores()) survey = erasure::Survey::kAllVersions;
      task.count = request.count();
      task.is_running = true;
      // This joins the previous thread, which no longer takes the lock.
      task.thread = std::jthread([this, &task, url = store.url(), log, survey] {
        absl::StatusOr<bool> copied = CopyTo(url, log, survey);
        const MutexLock ending(mu_);
        task.copied = std::move(copied);
        task.is_running = false;
      });
    }
    if (!task.is_running && !task.copied.value_or(true)) continue;
    v1::ShareErasuresReply::Store& state = *reply.add_stores();
    state.set_url(store.url());
    state.set_done(!task.is_running);
    if (task.is_running) continue;
    state.set_error_code(task.copied.status().raw_code());
    state.set_error(Printable(task.copied.status().message(), kErrorBytesMax));
  }
  return absl::OkStatus();
}

absl::Status ErasureSharer::NoteSource(
    Core& core, const v1::PublishRestoreRequest& request) {
  if (request.dry_run() || request.source_tables().empty()) {
    return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(ValidateStoreUrl(request.url()));
  std::set<std::string> logs;
  for (const std::string& table : request.source_tables()) {
    PARAMO_RETURN_IF_ERROR(ValidateName("table name", table));
    logs.insert_range(ListErasureLogs(table));
  }
  core.snapshot_outcomes().EditWrittenStores([&](v1::WrittenStores& list) {
    NoteLoadedStore(request.url(), logs, list);
  });
  return absl::OkStatus();
}

absl::Status ErasureSharer::Copy(const std::string& log,
                                 erasure::StoreRuns& store) {
  OwnCluster cluster;
  {
    const MutexLock lock(mu_);
    cluster = cluster_;
  }
  return CopyOwnErasures(cluster, log, store, [this] {
    return stopping_.load(std::memory_order_relaxed)
               ? absl::UnavailableError("the coordinator is stopping")
               : absl::OkStatus();
  });
}

absl::StatusOr<bool> ErasureSharer::CopyTo(
    const std::string& url, const std::string& log,
    std::optional<erasure::Survey> survey) {
  const auto open = [allowed = locations_, url] {
    return OpenAllowedStore(allowed, url);
  };
  PARAMO_ASSIGN_OR_RETURN(const auto store, interrupter_.Open(open));
  PARAMO_RETURN_IF_ERROR(erasure::CheckIsStore(*store));
  if (survey) {
    PARAMO_ASSIGN_OR_RETURN(const bool has_tables,
                            erasure::HasTablesOfLog(*store, log, *survey));
    if (!has_tables) return false;
  }
  erasure::StoreRuns runs(*store);
  PARAMO_RETURN_IF_ERROR(Copy(log, runs));
  return true;
}

}  // namespace paramo
