#include "client/snapshot/stage_names.h"

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/snapshot/manifest.h"

namespace paramo::client {
namespace {

constexpr absl::string_view kStageWord = "stage-";

}  // namespace

std::string StageTablePrefix(absl::string_view prefix,
                             absl::string_view stage) {
  return absl::StrCat(prefix, kStageWord, stage, ".");
}

std::optional<std::string> StageOfTable(absl::string_view prefix,
                                        absl::string_view table) {
  if (!IsStagingTableName(table) || !absl::ConsumePrefix(&table, prefix) ||
      !absl::ConsumePrefix(&table, kStageWord)) {
    return std::nullopt;
  }
  const size_t end = table.rfind(".restoring.");
  if (end == absl::string_view::npos) return std::nullopt;
  return std::string(table.substr(0, end));
}

}  // namespace paramo::client
