#include "server/coordinator/snapshots/erasure_marks.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/routing/erasure_log.h"
#include "paramo/v1/manifest.pb.h"
#include "server/coordinator/snapshots/erasure_sharer.h"

namespace paramo {

std::set<std::string> ListLogsOfTables(const v1::Manifest& manifest) {
  std::set<std::string> logs;
  for (const v1::ManifestTable& table : manifest.tables()) {
    logs.insert_range(ListErasureLogs(table.spec().name()));
  }
  return logs;
}

void ErasureMarks::Mark(const v1::ClusterState& state,
                        const tls::Identity& caller,
                        v1::Manifest& manifest) const {
  const auto add = [&](const std::string& log, uint64_t id) {
    if (!caller.CheckName(log).ok()) return;
    v1::ErasureMark& mark = *manifest.add_erasure_marks();
    mark.set_log(log);
    mark.set_id(id);
  };
  manifest.set_store_url(store_.url());
  manifest.clear_erasure_marks();
  for (const v1::ErasureLog& log : state.erasure_logs()) {
    add(log.name(), log.newest());
  }
  for (const auto& [log, files] : runs_.files()) {
    for (const erasure::RunFile& file : files) {
      if (file.name.cluster_id != state.cluster_id()) add(log, file.name.last);
    }
  }
}

absl::Status ErasureMarks::CopyLogs(const v1::ClusterState& state,
                                    ErasureSharer& sharer,
                                    v1::Manifest& manifest) {
  const std::set<std::string> logs = ListLogsOfTables(manifest);
  for (const v1::ErasureLog& log : state.erasure_logs()) {
    const auto is_newest = [&](const erasure::RunFile& file) {
      return file.name.last == log.newest();
    };
    if (!logs.contains(log.name()) ||
        std::ranges::any_of(runs_.List(log.name()).value(), is_newest)) {
      continue;
    }
    const absl::Status copied = sharer.Copy(log.name(), runs_);
    if (copied.ok()) continue;
    const std::string problem =
        absl::StrCat("the store lacks a part of ", log.name(), ": ",
                     Printable(copied.message()));
    if (!std::ranges::contains(manifest.erasure_marks(), log.newest(),
                               &v1::ErasureMark::id)) {
      return absl::AbortedError("keys were erased after the cut, and " +
                                problem);
    }
    manifest.add_warnings(problem + "; `paramo table erase` copies it again");
  }
  return absl::OkStatus();
}

}  // namespace paramo
