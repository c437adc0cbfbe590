// Removes old records from every file of the log, for `paramo table erase`.
#include "common/base/status.h"
#include "server/log/log.h"

namespace paramo {

absl::Status Log::BeginPurge() {
  if (options_.keep_all) {
    return absl::FailedPreconditionError(
        "the server keeps its whole log; restart it without --keep-log");
  }
  {
    MutexLock lock(mu_);
    purging_ = true;
    roll_wanted_ = true;
    work_.NotifyOne();
  }
  pool_.ZeroBuffer();
  // The blocks that were in use are given back, and so zeroed, before this
  // returns.
  return SyncAppended();
}

bool Log::IsPurged() const {
  MutexLock lock(mu_);
  return purging_ && !roll_wanted_ && index_.first_position() >= purge_end_;
}

absl::Status Log::EndPurge() {
  DeleteSpares();
  {
    MutexLock lock(mu_);
    purging_ = false;
    roll_wanted_ = false;
  }
  if (buffer_ != nullptr) {
    PARAMO_ASSIGN_OR_RETURN(const auto file,
                            disk_.Open(options_.path, kLogBufferName));
    PARAMO_RETURN_IF_ERROR(file->Sync());
  }
  return disk_.SyncDirectory(options_.path);
}

}  // namespace paramo
