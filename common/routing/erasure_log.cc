#include "common/routing/erasure_log.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/hash/hash128.h"

namespace paramo {
namespace {

// A long name keeps its start, which has the prefix of its certificate.
std::string AppendLogSuffix(std::string_view name, std::string_view suffix) {
  constexpr size_t kHashDigits = 16;
  const size_t room = kTableNameBytesMax - suffix.size();
  std::string log(name);
  if (name.size() > room) {
    log.resize(room - kHashDigits);
    absl::StrAppend(&log, absl::Hex(HashBytes64(name.data(), name.size()),
                                    absl::kZeroPad16));
  }
  return log.append(suffix);
}

}  // namespace

std::string PrefixOfKeyTable(std::string_view table) {
  const auto matches = [&](const char* end) { return table.ends_with(end); };
  if (std::ranges::none_of(kKeyTableSuffixes, matches)) return "";
  return std::string(table.substr(0, table.rfind('.')));
}

std::string TableLogName(std::string_view table) {
  return AppendLogSuffix(table, kTableLogSuffix);
}

std::string ModelLogName(std::string_view prefix) {
  const auto matches = [&](const char* end) { return prefix.ends_with(end); };
  if (std::ranges::any_of(kBestCopyInfixes, matches)) {
    prefix = prefix.substr(0, prefix.rfind('.'));
  }
  return AppendLogSuffix(prefix, kModelLogSuffix);
}

std::vector<std::string> ListErasureLogs(std::string_view table) {
  std::vector<std::string> logs = {TableLogName(table)};
  if (const std::string prefix = PrefixOfKeyTable(table); !prefix.empty()) {
    logs.push_back(ModelLogName(prefix));
  }
  return logs;
}

}  // namespace paramo
