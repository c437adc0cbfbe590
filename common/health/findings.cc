#include "common/health/findings.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {

Finding Good(std::string found) {
  return {"", Verdict::kGood, std::move(found), ""};
}

std::string JoinNames(const Names& names) {
  constexpr size_t kNamesShownMax = 8;
  const size_t shown = std::min(names.size(), kNamesShownMax);
  return absl::StrCat(absl::StrJoin(names.begin(), names.begin() + shown, ", "),
                      shown < names.size()
                          ? absl::StrCat(" and ", names.size() - shown, " more")
                          : "");
}

void AddProblem(Finding& finding, Verdict verdict, absl::string_view label,
                const Names& names, const char* advice) {
  if (names.empty()) return;
  const std::string text = absl::StrCat(label, ": ", JoinNames(names));
  if (finding.verdict == Verdict::kGood) {
    finding = {"", verdict, text, advice};
  } else {
    absl::StrAppend(&finding.found, "; ", text);
  }
}

bool ReportsMetric(const Observation& seen, const std::string& name) {
  return std::ranges::any_of(seen.processes, [&](const Process& process) {
    return process.metrics.contains(name);
  });
}

std::string NameServer(const v1::Server& server) {
  const std::string name =
      server.name().empty() ? "" : Printable(server.name()) + " at ";
  return absl::StrCat("server ", server.id(), " (", name, server.address(),
                      ")");
}

std::string NameTable(const std::string& table) {
  return table.empty() ? "a table outside your prefix" : Printable(table);
}

}  // namespace paramo::health
