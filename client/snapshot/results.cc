#include "client/snapshot/results.h"

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"

namespace paramo::client {

absl::Status ToAbsl(const Status& status) {
  return {static_cast<absl::StatusCode>(status.code()), status.message()};
}

Status SnapshotStatus(const char* command, const absl::Status& status) {
  ErrorDetails details;
  details.message = std::string(status.message());
  details.action = absl::StrCat("snapshot ", command);
  details.hint = "see the section \"Failures\" of docs/operate/snapshots.md";
  // Copying does not replace a damaged manifest.
  if (absl::IsDataLoss(status) &&
      absl::StrContains(status.message(), "/chunks/")) {
    details.hint =
        "use another snapshot, or repair this one with `paramo snapshot copy` "
        "from a store that has it intact. Later increments share the file, so "
        "take the next snapshot with --full";
  }
  return {static_cast<Code>(status.code()), std::move(details)};
}

}  // namespace paramo::client
