#include "common/health/checks.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <map>
#include <set>
#include <span>
#include <utility>

#include "absl/functional/function_ref.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "common/health/date_check.h"
#include "common/health/disk_pace.h"
#include "common/health/erasure_check.h"
#include "common/health/findings.h"
#include "common/health/job_check.h"
#include "common/health/limit_check.h"
#include "common/health/miss_check.h"
#include "common/health/outage.h"
#include "common/health/quota_check.h"
#include "common/health/recovery_checks.h"
#include "common/health/room_check.h"
#include "common/health/server_traffic.h"
#include "common/health/shard_count.h"
#include "common/health/shard_health.h"
#include "common/health/shard_service.h"
#include "common/health/sickness_checks.h"
#include "common/health/speed_checks.h"
#include "common/health/table_check.h"
#include "common/health/zone_check.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo::health {
namespace {

constexpr double kHourSeconds = 3600;
constexpr double kDaySeconds = 24 * kHourSeconds;
constexpr double kSnapshotAgeSecondsMax = 26 * kHourSeconds;
constexpr double kCertificateSecondsMin = 14 * kDaySeconds;
constexpr double kMemoryShareMax = 0.9;
constexpr double kStoragePressureMax = 0.5;
constexpr size_t kCauseBytesMax = 512;

// NaN if no process reports it.
double HighestMetric(const Observation& seen, const std::string& name) {
  double highest = NAN;
  for (const Process& process : seen.processes) {
    highest = std::fmax(highest, MetricOf(process, name));
  }
  return highest;
}

Names AddressesWhere(const Observation& seen,
                     absl::FunctionRef<bool(const Process&)> condition) {
  Names addresses;
  for (const Process& process : seen.processes) {
    if (condition(process)) addresses.push_back(process.address);
  }
  return addresses;
}

bool IsDrained(const Observation& seen, const Process& process) {
  return std::ranges::any_of(seen.state.servers(), [&](const v1::Server& one) {
    return one.drained() && one.status() == v1::SERVER_STATUS_UP &&
           one.address() == process.address;
  });
}

Result Coordinators(const Observation& seen) {
  const auto where = [&](auto condition) {
    return AddressesWhere(seen, [&](const Process& one) {
      return one.role == Process::kCoordinator && condition(one);
    });
  };
  const Names all = where([](const Process&) { return true; });
  if (all.empty()) {
    return Finding{"", Verdict::kCare,
                   "no coordinator was named, so snapshots are not checked",
                   "add the coordinators to --address"};
  }
  const Names serving = where(IsServingCoordinator);
  Finding finding = Good(JoinNames(serving) + " leads");
  AddProblem(finding, Verdict::kBad, "no leader among",
             serving.empty() ? all : Names(),
             "start a coordinator and read its log; check etcd if it uses one");
  AddProblem(finding, Verdict::kCare, "no answer from",
             where([](const Process& one) { return !one.status.ok(); }),
             "restart it, or remove it from the addresses");
  return finding;
}

Names SharedNames(const v1::ClusterState& state) {
  std::map<std::string, int> holders;
  Names shared;
  for (const v1::Server& one : state.servers()) {
    if (one.status() == v1::SERVER_STATUS_UP && !one.name().empty() &&
        ++holders[one.name()] == 2) {
      shared.push_back(Printable(one.name()));
    }
  }
  return shared;
}

std::string AddressAndName(const v1::Server& server) {
  if (server.name().empty()) return server.address();
  return absl::StrCat(server.address(), " (", Printable(server.name()), ")");
}

Result Servers(const Observation& seen) {
  Names denying;
  Names unreachable;
  Names silent;
  Names down;
  Names unstable;
  int up = 0;
  for (const v1::Server& server : seen.state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP) {
      if (!server.drained()) down.push_back(AddressAndName(server));
      continue;
    }
    ++up;
    if (!server.drained() && server.recent_failures() >= kUnstableFailures &&
        server.grace_left_ms() == 0) {
      unstable.push_back(AddressAndName(server));
    }
    // A stall explains the silence, and ServerProgress reports it.
    if (IsStalled(server)) continue;
    const Process* asked = FindServer(seen.processes, server);
    if (!server.out_of_reach() && asked != nullptr && DeniesObserver(*asked)) {
      denying.push_back(AddressAndName(server));
    } else if (server.out_of_reach() ||
               (asked != nullptr && asked->unreachable)) {
      unreachable.push_back(AddressAndName(server));
    } else if (asked != nullptr && !asked->status.ok()) {
      silent.push_back(AddressAndName(server));
    }
  }
  Finding finding = Good(absl::StrCat(up, " up"));
  AddProblem(finding, Verdict::kBad, "up but unreachable", unreachable,
             "check that they are not paused or stuck, then their --listen, "
             "--advertise and any firewall");
  AddProblem(finding, Verdict::kBad, "PERMISSION_DENIED for this client",
             denying,
             "without TLS, start the servers with the same --allow-group or "
             "--insecure-listen as the coordinator; with TLS, check this "
             "client's certificate");
  const double duplicates =
      HighestMetric(seen, "paramo_coordinator_duplicate_servers");
  AddProblem(finding, Verdict::kCare, "duplicates refused",
             duplicates > 0 ? Names{absl::StrCat(duplicates)} : Names(),
             "a server was started on a copied or older data directory; that "
             "server's log says how to continue, and the coordinator's log has "
             "its address");
  AddProblem(finding, Verdict::kCare, "several have the --name",
             SharedNames(seen.state),
             "rename all but one; whichever stops is drained as replaced");
  AddProblem(finding, Verdict::kCare, "down", down,
             "restart them, replace them under the same --name, or retire them "
             "with `paramo server drain`; if they are only busy, raise the "
             "coordinator's --failure-timeout");
  AddProblem(finding, Verdict::kCare, "failed repeatedly", unstable,
             "read their logs; they regain their share once they have stayed "
             "up for the coordinator's --crash-grace");
  AddProblem(finding, Verdict::kCare, "sent no metrics", silent,
             "their disks, memory and certificates were not checked; if this "
             "persists, read their logs");
  return finding;
}

// Lists the servers with damaged replicas of shards that match, with the cause.
Names DamagedServers(const v1::ClusterState& state,
                     absl::FunctionRef<bool(const v1::Shard&)> matches) {
  Names names;
  for (const v1::Server& server : state.servers()) {
    const auto count =
        std::ranges::count_if(server.damaged_shards(), [&](uint32_t shard) {
          return std::cmp_less(shard, state.shards_size()) &&
                 matches(state.shards(static_cast<int>(shard)));
        });
    if (count == 0 || IsRetired(server)) continue;
    names.push_back(absl::StrCat(count, " on ", AddressAndName(server)));
    if (server.damage().empty()) continue;
    absl::StrAppend(&names.back(), " (",
                    Printable(server.damage(), kCauseBytesMax), ")");
  }
  return names;
}

Result Shards(const Observation& seen) {
  using enum ShardService;
  const std::vector<ShardService> all =
      ObserveShards(seen.state, seen.processes);
  const int64_t serving = std::ranges::count(all, kServing);
  std::string others;
  const auto add = [&](std::set<ShardService> services, const char* text) {
    const int64_t count = std::ranges::count_if(
        all, [&](ShardService one) { return services.contains(one); });
    if (count > 0) absl::StrAppend(&others, ", ", count, text);
  };
  add({kOffline}, " offline");
  add({kNotPlaced, kFencing, kPrimaryDown}, " without a primary");
  add({kPrimaryStalled}, " with a stalled primary");
  add({kNoAnswer}, " with a primary that does not answer");
  add({kPullsOnly}, " read-only");
  add({kWaiting}, MostAreDown(seen.state) ? " waiting for more servers"
                                          : " not taken up by their primary");
  const std::string found = absl::StrCat(
      serving, " of ", seen.state.shard_count(), " serving", others);
  if (serving == seen.state.shard_count()) return Good(found);
  const Names damaged = DamagedServers(seen.state, [&](const v1::Shard& shard) {
    return !HasIntactReplica(seen.state, shard);
  });
  if (!damaged.empty()) {
    return Finding{"", Verdict::kBad,
                   absl::StrCat(found, "; damaged: ", JoinNames(damaged)),
                   kDamageAdvice};
  }
  const Outage outage =
      ExplainOutage(seen.state).value_or(ExplainDelay(seen.state));
  // For the other kinds, the counts and the servers check give the cause.
  const bool names_cause = (outage.kind >= Outage::Kind::kReplicasRetired &&
                            outage.kind <= Outage::Kind::kPowerLoss) ||
                           outage.kind == Outage::Kind::kReplay;
  return Finding{"", Verdict::kBad,
                 names_cause ? absl::StrCat(found, ": ", outage.cause) : found,
                 outage.advice};
}

Result Replicas(const Observation& seen) {
  const std::vector<v1::ShardHealth> all = ComputeShardHealth(seen.state);
  const int64_t lacking =
      std::ranges::count(all, v1::SHARD_HEALTH_UNDER_REPLICATED) +
      std::ranges::count(all, v1::SHARD_HEALTH_READ_ONLY);
  const uint32_t wanted = seen.state.replicas();
  if (lacking > 0) {
    const std::string found =
        absl::StrCat(lacking, " of ", all.size(), " shards have fewer than ",
                     wanted, " replicas");
    if (const std::string waits = DescribeGraces(seen.state); !waits.empty()) {
      return Finding{
          "", Verdict::kCare, absl::StrCat(found, "; ", waits),
          absl::StrCat(
              AdviseOnRepair(seen.state, "start the server again"),
              "; if it will not recover, `paramo server drain` ends the wait")};
    }
    const bool is_limited = seen.state.rebuild_bytes_per_second() > 0;
    return Finding{
        "", Verdict::kCare,
        absl::StrCat(
            found, is_limited
                       ? ", and `paramo cluster rebuild-limit` limits rebuilds"
                       : ""),
        AdviseOnMissingReplicas(seen.state, wanted)};
  }
  if (wanted == 0 || !std::ranges::contains(all, v1::SHARD_HEALTH_OK)) {
    return std::nullopt;
  }
  const auto servers =
      std::ranges::count(seen.state.servers(), false, &v1::Server::drained);
  if (wanted == 1 && servers > 1 && seen.state.replicas_are_default()) {
    return ExplainSingleReplica(seen.state);
  }
  return Good(absl::StrCat(wanted, " of each serving shard"));
}

Result Damage(const Observation& seen) {
  const auto damaged = [&](bool repairable) {
    return DamagedServers(seen.state, [&](const v1::Shard& shard) {
      return HasIntactReplica(seen.state, shard) == repairable;
    });
  };
  Finding finding = Good("none was found");
  AddProblem(finding, Verdict::kBad, "damaged replicas without an intact copy",
             damaged(/*repairable=*/false), kDamageAdvice);
  AddProblem(finding, Verdict::kCare, "damaged replicas to be repaired",
             damaged(/*repairable=*/true),
             "keep the other servers running until the repair ends, and check "
             "this server's disk");
  // The coordinator may not have heard of it yet.
  if (finding.verdict == Verdict::kGood) {
    AddProblem(finding, Verdict::kCare, "damaged replicas on",
               AddressesWhere(seen,
                              [](const Process& one) {
                                return MetricOf(one, "paramo_damaged_shards") >
                                       0;
                              }),
               "read the server's log, and check its disk");
  }
  if (finding.verdict == Verdict::kGood &&
      std::isnan(HighestMetric(seen, "paramo_damaged_shards"))) {
    return std::nullopt;
  }
  return finding;
}

// Servers usually share a cause, so each activity shows only its oldest one.
Result FindTroubles(const Observation& seen, bool affects_clients,
                    const char* good, const char* advice) {
  std::map<std::string, std::pair<const Trouble*, Names>> by_activity;
  bool is_reported = false;
  for (const Process& process : seen.processes) {
    is_reported |=
        process.metrics.contains(R"(paramo_requests_failing{activity="push"})");
    for (const Trouble& trouble : process.troubles) {
      if (trouble.affects_clients != affects_clients) continue;
      auto& [oldest, addresses] = by_activity[trouble.activity];
      if (oldest == nullptr || trouble.duration > oldest->duration) {
        oldest = &trouble;
      }
      addresses.push_back(process.address);
    }
  }
  if (by_activity.empty() && !is_reported) return std::nullopt;
  Finding finding = Good(good);
  for (const auto& [activity, found] : by_activity) {
    const auto& [oldest, addresses] = found;
    AddProblem(
        finding, affects_clients ? Verdict::kBad : Verdict::kCare,
        absl::StrCat(Printable(activity), " on ", JoinNames(addresses)),
        {oldest->cause.empty() ? "the cause is in the log"
                               : Printable(oldest->cause, kCauseBytesMax)},
        advice);
  }
  return finding;
}

Result Requests(const Observation& seen) {
  return FindTroubles(seen, /*affects_clients=*/true, "none is failing",
                      "clients get errors or no answer; see "
                      "docs/operate/runbook.md#paramorequestsfailing");
}

Result BackgroundWork(const Observation& seen) {
  return FindTroubles(seen, /*affects_clients=*/false, "none is stalled",
                      "it is retried, but needs attention; see "
                      "docs/operate/runbook.md#paramoworkstalled");
}

// A flag of the servers' storage. Draining a server takes it out of the way.
Result StorageFault(const Observation& seen, const std::string& metric,
                    const char* good, const char* bad, const char* advice) {
  if (std::isnan(HighestMetric(seen, metric))) return std::nullopt;
  const auto faulty = [&](bool drained) {
    Names names = AddressesWhere(seen, [&](const Process& one) {
      return MetricOf(one, metric) > 0 && IsDrained(seen, one) == drained;
    });
    for (const v1::Server& server : seen.state.servers()) {
      if (server.name().empty() || server.status() != v1::SERVER_STATUS_UP)
        continue;
      std::ranges::replace(names, server.address(), NameServer(server));
    }
    return names;
  };
  Finding finding = Good(good);
  AddProblem(finding, Verdict::kBad, bad, faulty(/*drained=*/false), advice);
  AddProblem(finding, Verdict::kCare, absl::StrCat("drained and ", bad),
             faulty(/*drained=*/true),
             "stop the server once `paramo server drain` has succeeded");
  return finding;
}

Result Disks(const Observation& seen) {
  return StorageFault(seen, "paramo_disk_full", "none is full",
                      "full, so pushes are refused",
                      "drop a table, delete rows or other files, enlarge the "
                      "disk or its quota, or add a server");
}

Result LargestTables(const Observation& seen) {
  constexpr double kFillMax = 0.75;
  const std::string prefix = "paramo_largest_table_fill{table=\"";
  bool reported = false;
  Names tables;
  for (const Process& process : seen.processes) {
    for (const auto& [table, fill] : MetricsByLabel(process, prefix)) {
      reported = true;
      if (fill <= kFillMax) continue;
      tables.push_back(absl::StrCat(NameTable(table), " on ", process.address));
    }
  }
  if (!reported) return std::nullopt;
  Finding finding = Good("every table has room to grow");
  AddProblem(finding, Verdict::kCare,
             "the largest table of a nearly full server", tables,
             "shrink it with `paramo table alter TABLE --max-rows N`, or add "
             "servers; if memory is full and `paramo status` shows a large "
             "overhead, drop unused tables instead");
  return finding;
}

Result Flushes(const Observation& seen) {
  return StorageFault(seen, "paramo_flush_failing", "none is failing",
                      "failing to write rows to disk",
                      "read the error in its log; free or add space");
}

// Warns of the processes in which `share` exceeds `limit`.
Result HighShare(const Observation& seen,
                 absl::FunctionRef<double(const Process&)> share, double limit,
                 absl::string_view noun, const char* advice) {
  double highest = NAN;
  for (const Process& one : seen.processes) {
    highest = std::fmax(highest, share(one));
  }
  if (std::isnan(highest)) return std::nullopt;
  Finding finding = Good(
      absl::StrFormat("at most %.0f%% %s", std::ceil(100 * highest), noun));
  AddProblem(finding, Verdict::kCare,
             absl::StrFormat("over %.0f%% %s", 100 * limit, noun),
             AddressesWhere(
                 seen, [&](const Process& one) { return share(one) > limit; }),
             advice);
  return finding;
}

Result Pressure(const Observation& seen) {
  return HighShare(
      seen,
      [](const Process& one) {
        return MetricOf(one, "paramo_storage_pressure");
      },
      kStoragePressureMax, "storage pressure",
      "pushes are slowed down; if this lasts, add servers or use faster disks");
}

Result ServerMemory(const Observation& seen) {
  return HighShare(
      seen,
      [](const Process& one) {
        const double limit = MetricOf(one, "paramo_memory_limit_bytes");
        return limit > 0 ? MetricOf(one, "paramo_resident_memory_bytes") / limit
                         : NAN;
      },
      kMemoryShareMax, "of the memory limit",
      "add servers, or give them more memory");
}

Result SnapshotAge(const Observation& seen) {
  const double age =
      HighestMetric(seen, "paramo_coordinator_snapshot_age_seconds");
  if (std::isnan(age)) return std::nullopt;
  const std::string found = absl::StrFormat(
      "the newest snapshot is %.1f hours old", age / kHourSeconds);
  if (age <= kSnapshotAgeSecondsMax) return Good(found);
  return Finding{"", Verdict::kCare, found,
                 "take one, and check or create a schedule"};
}

Result IncompleteBackups(const Observation& seen) {
  Names missing;
  bool reported = false;
  for (const Process& process : seen.processes) {
    for (const auto& [name, value] : MetricsByLabel(
             process, "paramo_coordinator_snapshot_missing{name=\"")) {
      reported = true;
      if (value > 0) missing.push_back(name);
    }
  }
  if (!reported) return std::nullopt;
  if (missing.empty()) return Good("nothing is missing");
  return Finding{"", Verdict::kCare,
                 "missing from the latest snapshot: " + JoinNames(missing),
                 "take another snapshot while nobody resets or resumes them"};
}

Result Schedules(const Observation& seen) {
  Names failing;
  bool is_store_refused = false;
  for (const v1::ScheduleStatus* status : seen.schedules) {
    if (status->last_error().empty()) continue;
    // A schedule keeps only the text of its error.
    is_store_refused |=
        absl::StrContains(status->last_error(), "--snapshot-locations");
    failing.push_back(absl::StrCat(status->schedule().name(), " (",
                                   Printable(status->last_error()), ")"));
  }
  const double counted =
      HighestMetric(seen, "paramo_coordinator_snapshot_schedules_failing");
  if (failing.empty() && counted > 0) failing.push_back(absl::StrCat(counted));
  if (seen.schedules.empty() && failing.empty()) return std::nullopt;
  Finding finding = Good("none is failing");
  AddProblem(
      finding, Verdict::kCare, "snapshot schedules failing", failing,
      is_store_refused
          ? "add the store to --snapshot-locations, or repeat `paramo snapshot "
            "schedule` with an allowed store"
          : "see `paramo snapshot schedules`; for an error of the store, check "
            "its free space and the credentials, on the servers too");
  return finding;
}

Result Certificates(const Observation& seen) {
  const auto now = static_cast<double>(absl::ToUnixSeconds(seen.now));
  double least_seconds = NAN;
  Names expired;
  Names expiring;
  for (const Process& process : seen.processes) {
    for (const char* file : {"ca.crt", "tls.crt"}) {
      const double seconds = MetricOf(process, ExpiryMetric(file)) - now;
      least_seconds = std::fmin(least_seconds, seconds);
      const std::string name = absl::StrCat(file, " of ", process.address);
      if (seconds <= 0) {
        expired.push_back(name);
      } else if (seconds < kCertificateSecondsMin) {
        expiring.push_back(
            absl::StrFormat("%s (%.1f days)", name, seconds / kDaySeconds));
      }
    }
  }
  if (std::isnan(least_seconds)) return std::nullopt;
  Finding finding = Good(absl::StrFormat(
      "valid for at least %.0f days", std::floor(least_seconds / kDaySeconds)));
  constexpr char kAdvice[] =
      "replace them as docs/operate/security.md describes; no restart is "
      "needed";
  AddProblem(finding, Verdict::kBad, "expired certificates", expired, kAdvice);
  AddProblem(finding, Verdict::kCare, "certificates about to expire", expiring,
             kAdvice);
  AddProblem(finding, Verdict::kCare, "unusable new TLS files",
             AddressesWhere(seen,
                            [](const Process& one) {
                              return MetricOf(one,
                                              "paramo_tls_reload_failing") > 0;
                            }),
             "the process could not restart; its log names the fault");
  return finding;
}

}  // namespace

const char* VerdictName(Verdict verdict) {
  if (verdict == Verdict::kGood) return "ok";
  return verdict == Verdict::kCare ? "care" : "BAD";
}

std::vector<Check> AllChecks() {
  return {
      {"coordinators", {"ParamoNoLeader", "ParamoProcessDown"}, Coordinators},
      {"servers", {"ParamoProcessDown", "ParamoServerOutOfReach"}, Servers},
      {"other clusters", {}, CheckOtherClusters},
      {"shards", {"ParamoShardsOffline", "ParamoShardsReadOnly"}, Shards},
      {"replicas", {"ParamoShardsUnderReplicated"}, Replicas},
      {"room", {"ParamoReplicasLackRoom", "ParamoNoRoomForRepair"}, CheckRoom},
      {"server progress", {"ParamoServerSick"}, ServerProgress},
      {"links", {"ParamoLinkBroken"}, BrokenLinks},
      {"zones", {"ParamoZoneCritical"}, Zones},
      {"hosts", {}, CheckHosts},
      {"dates", {"ParamoClockWrong"}, CheckDates},
      {"shard count", {}, CheckShardCount},
      {"server traffic", {}, CheckServerTraffic},
      {"server speed", {"ParamoServerSlow"}, ServerSpeed},
      {"link speed", {"ParamoLinkSlow"}, LinkSpeed},
      {"disk speed", {"ParamoDiskSlow"}, DiskSpeed},
      {"table load", {"ParamoTableCrowdsServer"}, TableCrowding},
      {"evicted rows", {}, EvictedRows},
      {"disk pace", {}, DiskPace},
      {"requests", {"ParamoRequestsFailing"}, Requests},
      {"background work", {"ParamoWorkStalled"}, BackgroundWork},
      {"damage", {"ParamoReplicasDamaged"}, Damage},
      {"conflicts", {"ParamoCopiesConflict"}, CheckConflicts},
      {"losses", {"ParamoDataLost"}, CheckLosses},
      {"server disks", {"ParamoDiskFull"}, Disks},
      {"table growth", {"ParamoTableFillsServer"}, LargestTables},
      {"quotas", {"ParamoQuotaNearlyFull"}, CheckQuotas},
      {"server flushes", {"ParamoFlushFailing"}, Flushes},
      {"server pacing", {"ParamoStoragePressureHigh"}, Pressure},
      {"server memory", {"ParamoMemoryHigh"}, ServerMemory},
      {"jobs", {"ParamoJobHeldUp"}, CheckJobs},
      {"snapshots", {"ParamoSnapshotTooOld"}, SnapshotAge},
      {"backups", {"ParamoSnapshotIncomplete"}, IncompleteBackups},
      {"schedules", {"ParamoSnapshotScheduleFailing"}, Schedules},
      {"erasures", {"ParamoErasureLogNearlyFull"}, CheckErasureLogs},
      {"limits", {}, AgeLimits},
      {"certificates",
       {"ParamoCertificateExpiring", "ParamoCertificateReloadFailing"},
       Certificates},
  };
}

std::vector<Finding> RunChecks(const Observation& observation) {
  std::vector<Finding> findings;
  for (const Check& check : AllChecks()) {
    if (Result finding = check.run(observation)) {
      finding->what = check.name;
      findings.push_back(*std::move(finding));
    }
  }
  return findings;
}

std::vector<Finding> Problems(std::vector<Finding> findings) {
  std::erase_if(findings, [](const Finding& finding) {
    return finding.verdict == Verdict::kGood;
  });
  std::ranges::stable_sort(findings, std::greater(), &Finding::verdict);
  return findings;
}

Verdict WorstVerdict(std::span<const Finding> findings) {
  Verdict worst = Verdict::kGood;
  for (const Finding& finding : findings) {
    worst = std::max(worst, finding.verdict);
  }
  return worst;
}

}  // namespace paramo::health
