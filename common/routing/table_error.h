// How an error names the one table of a batch that caused it.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/string_view.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {

inline std::string TableLabel(absl::string_view name) {
  return absl::StrCat("table ", Printable(name, kTableNameBytesMax));
}

// Whether the message begins with "table NAME".
inline bool IsAboutTable(const absl::Status& status, absl::string_view name) {
  const std::string label = TableLabel(name);
  return absl::StartsWith(status.message(), label + ":") ||
         absl::StartsWith(status.message(), label + " ");
}

// Returns an error for which IsAboutTable holds. OK stays OK.
inline absl::Status AboutTable(const absl::Status& status,
                               absl::string_view name) {
  if (status.ok() || IsAboutTable(status, name)) return status;
  return Annotate(status, TableLabel(name));
}

}  // namespace paramo
