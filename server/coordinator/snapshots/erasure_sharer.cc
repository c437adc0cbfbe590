#include "server/coordinator/snapshots/erasure_sharer.h"

#include <algorithm>
#include <ranges>

#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/snapshot/erasures/run_source.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/monitor.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/core.h"
#include "server/coordinator/snapshots/erasure_marks.h"
#include "server/coordinator/snapshots/written_stores.h"

namespace paramo {
namespace {

// The versions of a model rarely differ in their tables.
constexpr size_t kSurveyedVersionsMax = 16;

absl::StatusOr<bool> HasTablesOfLog(BlobStore& store, const std::string& log) {
  const SnapshotRepository repository(store);
  PARAMO_ASSIGN_OR_RETURN(const auto names, repository.Names());
  size_t versions = 0;
  for (const std::string& name : names | std::views::reverse) {
    if (name.starts_with("version-") && ++versions > kSurveyedVersionsMax) {
      continue;
    }
    const auto manifest = repository.Load(name);
    if (absl::IsNotFound(manifest.status())) continue;
    if (!manifest.ok() || ListLogsOfTables(*manifest).contains(log))
      return true;
  }
  return false;
}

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
    if (!task.is_running &&
        (request.is_first() || task.count < request.count())) {
      task.count = request.count();
      task.is_running = true;
      // This joins the previous thread, which no longer takes the lock.
      task.thread =
          std::jthread([this, &task, url = store.url(), log, has_tables] {
            absl::StatusOr<bool> copied = CopyTo(url, log, has_tables);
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

absl::StatusOr<bool> ErasureSharer::CopyTo(const std::string& url,
                                           const std::string& log,
                                           bool has_tables) {
  const auto open = [allowed = locations_, url] {
    return OpenAllowedStore(allowed, url);
  };
  PARAMO_ASSIGN_OR_RETURN(const auto store, interrupter_.Open(open));
  if (!has_tables) {
    PARAMO_ASSIGN_OR_RETURN(has_tables, HasTablesOfLog(*store, log));
  }
  if (!has_tables) return false;
  erasure::StoreRuns runs(*store);
  PARAMO_RETURN_IF_ERROR(Copy(log, runs));
  return true;
}

}  // namespace paramo
