#include "common/health/recovery_checks.h"

#include <algorithm>
#include <map>
#include <set>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/slice.h"
#include "common/health/shard_health.h"
#include "common/routing/losses.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo::health {
namespace {

// Reports nothing if the coordinator's metrics were not observed.
Result GoodIfRecorded(const Observation& seen, const char* found) {
  if (!ReportsMetric(seen, "paramo_coordinator_losses")) return std::nullopt;
  return Good(found);
}

}  // namespace

size_t CountLosses(const v1::ClusterState& state) {
  return std::ranges::count_if(state.losses(), [&](const v1::DataLoss& loss) {
    return !ListTableNames(state, SpanOf(loss.tables())).empty();
  });
}

size_t CountConflicts(const v1::ClusterState& state) {
  return std::ranges::count_if(state.shards(), [](const v1::Shard& shard) {
    return !shard.conflicting().empty();
  });
}

Result CheckOtherClusters(const Observation& seen) {
  Names with_tables;
  Names empty;
  for (const Process& process : seen.processes) {
    for (const auto& [address, tables] : MetricsByLabel(
             process, R"(paramo_coordinator_foreign_tables{address=")")) {
      (tables > 0 ? with_tables : empty).push_back(Printable(address));
    }
  }
  if (with_tables.empty() && empty.empty() &&
      !ReportsMetric(seen, "paramo_coordinator_foreign_tables")) {
    return std::nullopt;
  }
  Finding finding = Good("none of their servers was refused");
  AddProblem(finding, Verdict::kCare,
             "refused servers that hold the tables of another cluster",
             with_tables,
             "correct their --coordinator; but if this cluster was created "
             "because their coordinator lost its store, stop it, start the "
             "coordinator on an empty store and run `paramo cluster recover`");
  AddProblem(finding, Verdict::kCare,
             "refused servers of another cluster that has no tables", empty,
             "stop them, and start them on empty data directories; or correct "
             "their --coordinator");
  return finding;
}

Result CheckLosses(const Observation& seen) {
  std::string newest;
  std::set<std::string> to_erase;
  for (const v1::DataLoss& loss : seen.state.losses()) {
    const Names tables = ListTableNames(seen.state, SpanOf(loss.tables()));
    if (!tables.empty()) newest = SummarizeLoss(loss, tables);
    const Names erased =
        ListTableNames(seen.state, SpanOf(loss.tables_to_erase_again()));
    to_erase.insert(erased.begin(), erased.end());
  }
  if (newest.empty()) return GoodIfRecorded(seen, "none is unacknowledged");
  Finding finding = {"", Verdict::kCare, newest,
                     "see `paramo cluster losses`, check or restore the "
                     "tables, and then add --acknowledge"};
  if (const size_t count = CountLosses(seen.state); count > 1) {
    absl::StrAppend(&finding.found, "; earlier losses: ", count - 1);
  }
  AddProblem(finding, Verdict::kCare, "repeat the erasures of",
             {to_erase.begin(), to_erase.end()}, "");
  return finding;
}

Result CheckConflicts(const Observation& seen) {
  std::map<uint32_t, Names> shards_by_server;
  for (const v1::Shard& shard : seen.state.shards()) {
    for (const uint32_t server : shard.conflicting()) {
      shards_by_server[server].push_back(absl::StrCat(shard.id()));
    }
  }
  if (shards_by_server.empty())
    return GoodIfRecorded(seen, "no copy conflicts");
  Finding finding = Good("");
  for (const auto& [server, shards] : shards_by_server) {
    AddProblem(
        finding, Verdict::kBad,
        absl::StrCat(
            NameServer(ServerOrDefault(seen.state, server)),
            " may have acknowledged pushes that the primaries lack, in shards"),
        shards,
        "keep all data directories; `paramo cluster resolve --server SERVER` "
        "compares the copies, and keeps that server's with --yes-lose-data; if "
        "nobody restored a volume, pass --primaries instead of --server");
  }
  return finding;
}

}  // namespace paramo::health
