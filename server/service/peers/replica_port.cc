#include "server/service/peers/replica_port.h"

#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {

bool ReplicaPort::WriteLog(const Record& record, Durability level) {
  const absl::StatusOr<bool> kept =
      world_.log->Append(record.header, record.payload.pieces(), level);
  // A log that has failed tells its listener, which ends the process.
  if (!kept.ok()) LogDebug("record not logged: %s", ToString(kept.status()));
  return kept.ok() && *kept;
}

}  // namespace paramo
