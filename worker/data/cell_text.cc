#include "worker/data/cell_text.h"

#include <string>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "absl/strings/string_view.h"

namespace paramo {
namespace {

// Whether `text` is a setting with its value, or a command.
bool IsAdvice(absl::string_view text) {
  if (absl::StartsWith(text, "data.") || absl::StartsWith(text, "model.")) {
    return absl::StrContains(text, ": ");
  }
  return absl::StartsWith(text, "paramo ") ||
         absl::StartsWith(text, "iconv -f ");
}

}  // namespace

// The readers refuse a row with INVALID_ARGUMENT.
absl::Status WithoutCells(const absl::Status& status) {
  if (!absl::IsInvalidArgument(status)) return status;
  return absl::InvalidArgumentError(DropCells(status.message()));
}

// The readers pass each cell through Quoted. Quoted text is dropped unless it
// is known to be something else.
std::string DropCells(absl::string_view message) {
  // In a file without a header, the "columns" are the cells of the first row.
  message = message.substr(0, message.find("; its columns are "));
  std::vector<absl::string_view> parts = absl::StrSplit(message, '`');
  for (size_t i = 1; i < parts.size(); i += 2) {
    if (!absl::EndsWith(parts[i - 1], "column ") && !IsAdvice(parts[i])) {
      parts[i] = "...";
    }
  }
  return absl::StrJoin(parts, "`");
}

}  // namespace paramo
