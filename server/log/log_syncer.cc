// The syncer thread: has the disk keep what is written, while the writer goes
// on.
#include <algorithm>
#include <utility>

#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "server/log/log.h"

namespace paramo {

uint64_t Log::BatchesAppended() const {
  return stats_.batches + (writing_bytes_ > 0 ? 1 : 0) +
         (batch_ != nullptr ? 1 : 0);
}

void Log::WantSynced(uint64_t batches) {
  sync_wanted_ = std::max(sync_wanted_, batches);
  if (SyncIsDue()) syncer_work_.NotifyOne();
  if (WriteIsDue()) work_.NotifyOne();
}

bool Log::SyncIsDue() const {
  return sync_wanted_ > batches_synced_ && stats_.batches > batches_synced_;
}

void Log::RunSyncer() {
  absl::Status status;
  while (status.ok() && WaitForSyncerWork()) status = Sync();
  if (status.ok()) return;
  if (buffer_ != nullptr) buffer_->NoteFailedSync();
  MutexLock lock(mu_);
  sync_failure_ = status;
  work_.NotifyOne();
  synced_.NotifyAll();
}

bool Log::WaitForSyncerWork() {
  MutexLock lock(mu_);
  while (!SyncIsDue() && !syncer_ends_) syncer_work_.Wait(mu_);
  return !syncer_ends_;
}

void Log::EndSyncer() {
  {
    MutexLock lock(mu_);
    syncer_ends_ = true;
    syncer_work_.NotifyOne();
  }
  if (syncer_.joinable()) syncer_.join();
}

// The segment does not change meanwhile: the writer rolls when all is synced.
absl::Status Log::Sync() {
  std::shared_ptr<LogFile> file;
  uint64_t position = 0;
  uint64_t batches = 0;
  {
    MutexLock telling(tell_mu_);
    MutexLock lock(mu_);
    if (!SyncIsDue()) return absl::OkStatus();
    file = segment_.file;
    position = stats_.position;
    batches = stats_.batches;
    syncing_ = std::exchange(unsynced_, {});
  }
  const absl::Duration began = SteadyClock().Now();
  PARAMO_RETURN_IF_ERROR(file->Sync());
  const absl::Duration took = SteadyClock().Now() - began;
  PARAMO_RETURN_IF_ERROR(mark_.SetDurable(position));
  MutexLock telling(tell_mu_);
  {
    MutexLock lock(mu_);
    stats_.durable = position;
    stats_.syncs += 1;
    stats_.sync_ns += absl::ToInt64Nanoseconds(took);
  }
  Tell(std::exchange(syncing_, {}), Durability::kSynced);
  // Who waits for the sync finds that the listener knows of it.
  MutexLock lock(mu_);
  batches_synced_ = batches;
  synced_.NotifyAll();
  if (restarted_ == 0 || restarted_ > batches) return absl::OkStatus();
  // Old segments may have been kept for what is void now alone.
  restarted_ = 0;
  cut_wanted_ = !options_.keep_all;
  cutter_work_.NotifyOne();
  return absl::OkStatus();
}

}  // namespace paramo
