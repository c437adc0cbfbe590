#include "common/health/erasure_check.h"

#include <algorithm>
#include <map>
#include <set>

#include "absl/strings/str_cat.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

// A log whose table was dropped holds no keys.
std::map<std::string, uint64_t> ListErasedKeysByLog(
    const v1::ClusterState& state) {
  std::map<std::string, uint64_t> logs;
  if (state.erasure_logs().empty()) return logs;
  std::set<std::string> tables;
  for (const auto& table : state.tables()) tables.insert(table.spec().name());
  for (const v1::ErasureLog& log : state.erasure_logs()) {
    if (tables.contains(log.name())) logs[log.name()] = log.keys();
  }
  return logs;
}

}  // namespace

size_t CountErasedKeys(const v1::ClusterState& state) {
  size_t most = 0;
  for (const auto& [log, keys] : ListErasedKeysByLog(state)) {
    most = std::max<size_t>(most, keys);
  }
  return most;
}

Result CheckErasureLogs(const Observation& seen) {
  if (seen.state.erasure_logs().empty()) return std::nullopt;
  const uint64_t limit = seen.state.erased_keys_max();
  Finding finding =
      Good(absl::StrCat("the largest log has ", CountErasedKeys(seen.state),
                        " of ", limit, " keys"));
  Names full;
  for (const auto& [log, keys] : ListErasedKeysByLog(seen.state)) {
    if (4 * keys <= 3 * limit) continue;
    full.push_back(absl::StrCat(log, " (", keys, " of ", limit, " keys)"));
  }
  AddProblem(finding, Verdict::kCare, "nearly full", full,
             "raise the coordinator's --erased-keys-limit, because erasures "
             "beyond it are refused");
  return finding;
}

}  // namespace paramo::health
