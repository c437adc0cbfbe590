#include "client/snapshot/results.h"

#include "absl/strings/str_cat.h"

namespace paramo::client {

absl::Status ToAbsl(const Status& status) {
  return {static_cast<absl::StatusCode>(status.code()), status.message()};
}

Status SnapshotStatus(const char* command, const absl::Status& status) {
  ErrorDetails details;
  details.message = std::string(status.message());
  details.action = absl::StrCat("snapshot ", command);
  details.hint = "see the section \"Failures\" of docs/snapshots.md";
  return {static_cast<Code>(status.code()), std::move(details)};
}

}  // namespace paramo::client
