// Converts between the public Status and absl::Status for snapshot operations.
#pragma once

#include <utility>

#include "absl/status/statusor.h"
#include "paramo/status.h"

namespace paramo::client {

absl::Status ToAbsl(const Status& status);

// `command` is the operation's name on the command line, such as "create".
Status SnapshotStatus(const char* command, const absl::Status& status);

template <typename T>
Result<T> SnapshotResult(const char* command, absl::StatusOr<T> result) {
  if (!result.ok()) return SnapshotStatus(command, result.status());
  return *std::move(result);
}

}  // namespace paramo::client
