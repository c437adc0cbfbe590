#include "common/health/table_check.h"

#include <algorithm>
#include <map>
#include <string>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"

namespace paramo::health {
namespace {

// Describes each table that crowds out others, with its highest share.
Names CrowdingTables(const Observation& seen, const char* resource) {
  struct Crowding {
    double share = 0;
    Names addresses;
  };
  std::map<std::string, Crowding> tables;
  const std::string prefix = absl::StrCat("paramo_table_crowding{resource=\"",
                                          resource, "\",table=\"");
  for (const Process& process : seen.processes) {
    for (const auto& [table, share] : MetricsByLabel(process, prefix)) {
      if (!(share > 0)) continue;
      Crowding& crowding = tables[table];
      crowding.share = std::max(crowding.share, share);
      crowding.addresses.push_back(process.address);
    }
  }
  Names names;
  for (const auto& [table, crowding] : tables) {
    names.push_back(absl::StrFormat("%s (%.0f%% on %s)", NameTable(table),
                                    100 * crowding.share,
                                    JoinNames(crowding.addresses)));
  }
  return names;
}

}  // namespace

Result TableCrowding(const Observation& seen) {
  if (std::ranges::all_of(seen.processes, [](const Process& one) {
        return MetricsByLabel(one, "paramo_table_crowding{").empty();
      })) {
    return std::nullopt;
  }
  Finding finding = Good("none slows the others down");
  AddProblem(finding, Verdict::kCare,
             "takes the memory that other tables in use need",
             CrowdingTables(seen, "memory"),
             "limit it with `paramo table alter TABLE --max-rows N` or "
             "--memory-budget, slow its job down, or add servers");
  AddProblem(finding, Verdict::kCare,
             "takes the traffic while pushes to all tables are held back",
             CrowdingTables(seen, "traffic"),
             "limit its team with `paramo quota set PREFIX --rate RATE`, or "
             "add servers");
  return finding;
}

}  // namespace paramo::health
