#include "common/health/checks.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cmath>
#include <fstream>
#include <map>
#include <set>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/health/shard_health.h"
#include "common/health/speed_checks.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "tests/paths.h"

namespace paramo::health {
namespace {

using ::testing::ElementsAre;
using ::testing::EndsWith;
using ::testing::IsEmpty;

constexpr double kDay = 86400;
constexpr char kFill[] = R"(paramo_largest_table_fill{table="ads"})";
constexpr char kCrowding[] =
    R"(paramo_table_crowding{resource="memory",table="ads"})";
constexpr char kQuotaUse[] = R"(paramo_quota_stored_bytes{prefix="ads."})";
constexpr char kLink[] = R"(paramo_link_seconds{server="3"})";
constexpr char kAge[] = "paramo_coordinator_snapshot_age_seconds";
constexpr char kFailing[] = "paramo_coordinator_snapshot_schedules_failing";

// A healthy cluster at Unix time 0, with every figure at its alert's threshold:
// the coordinator c, and one shard on the servers s1 (its primary), s2 and s3.
struct Cluster {
  Cluster() {
    state.set_version(1);
    state.set_replicas(3);
    state.set_shard_count(1);
    v1::Shard& shard = *state.add_shards();
    shard.set_epoch(1);
    shard.set_primary(1);
    shard.set_min_insync(2);
    seen.processes.push_back(
        {.role = Process::kCoordinator,
         .address = "c",
         .metrics = {{"paramo_coordinator_state_version", 1},
                     {"paramo_coordinator_servers_sick", 0},
                     {"paramo_coordinator_loss_lacking_bytes", 0},
                     {"paramo_coordinator_links_broken", 0},
                     {"paramo_coordinator_losses", 0},
                     {"paramo_coordinator_foreign_tables", NAN},
                     {"paramo_coordinator_clocks_wrong", 0},
                     {ProbeMetric(1), 0},
                     {ProbeMetric(2), 0.02},
                     {ProbeMetric(3), 0},
                     {R"(paramo_quota_stored_limit_bytes{prefix="ads."})", 100},
                     {kQuotaUse, 90},
                     {kAge, 26 * 3600},
                     {R"(paramo_coordinator_snapshot_missing{name="ads"})", 0},
                     {kFailing, 0}}});
    for (const uint32_t id : {1, 2, 3}) {
      v1::Server& server = *state.add_servers();
      server.set_id(id);
      server.set_address(absl::StrCat("s", id));
      server.set_status(v1::SERVER_STATUS_UP);
      server.set_zone(absl::StrCat("z", id));
      server.set_host(absl::StrCat("h", id));
      shard.add_in_sync()->set_server(id);
      seen.processes.push_back(
          {.address = server.address(),
           .metrics = {{"paramo_disk_full", 0},
                       {"paramo_flush_failing", 0},
                       {kFill, 0.75},
                       {kCrowding, 0},
                       {kLink, id == 1 ? 0.02 : NAN},
                       {"paramo_disk_seconds", id == 3 ? 0.05 : 0},
                       {"paramo_damaged_shards", 0},
                       {R"(paramo_requests_failing{activity="push"})", 0},
                       {"paramo_storage_pressure", 0.5},
                       {"paramo_memory_limit_bytes", 1000},
                       {"paramo_miss_time_share", 0.49},
                       {"paramo_disk_wait_share", 0.49},
                       {"paramo_rows_fetched_total", 1},
                       {"paramo_resident_memory_bytes", 900},
                       {"paramo_tls_reload_failing", 0},
                       {ExpiryMetric("ca.crt"), 14 * kDay},
                       {ExpiryMetric("tls.crt"), 14 * kDay}}});
    }
    seen.processes[1].served_shards = {0};
    schedule.mutable_schedule()->set_name("nightly");
    seen.schedules = {&schedule};
    job.mutable_spec()->set_name("ads");
    job.mutable_state()->set_phase(v1::JOB_PHASE_RUNNING);
    v1::JobHoldup& holdup = *job.mutable_holdup();
    holdup.set_kind(v1::JobHoldup::BLOCKED);
    holdup.set_waiting(2);
    holdup.set_seconds(12);
    holdup.set_awaited("rank 1");
    holdup.set_expected(true);
    seen.jobs = {&job};
  }

  // Process 0 is the coordinator, and the others are servers by id.
  void Set(int process, const std::string& metric, double value) {
    seen.processes[process].metrics.at(metric) = value;
  }
  v1::Server& server(int id) { return *state.mutable_servers(id - 1); }
  void Stop(const std::vector<int>& ids) {
    for (const int id : ids) server(id).set_status(v1::SERVER_STATUS_DOWN);
  }
  std::vector<std::string> Report() const {
    std::vector<std::string> lines;
    for (const Finding& one : Problems(RunChecks(seen))) {
      lines.push_back(absl::StrCat(VerdictName(one.verdict), " ", one.found));
    }
    return lines;
  }

  v1::ClusterState state;
  v1::ScheduleStatus schedule;
  v1::JobReport job;
  Observation seen{state, absl::UnixEpoch()};
};

struct Fault {
  void (*cause)(Cluster&);
  std::string found;
};

std::map<std::string, Fault> FaultsByAlert() {
  return {
      {"ParamoProcessDown", {[](Cluster& c) { c.Stop({3}); }, "down: s3"}},
      {"ParamoNoLeader",
       {[](Cluster& c) { c.Set(0, "paramo_coordinator_state_version", 0); },
        "no leader among: c"}},
      {"ParamoShardsOffline",
       {[](Cluster& c) { c.Stop({1, 2, 3}); }, "0 of 1 serving, 1 offline"}},
      {"ParamoShardsReadOnly",
       {[](Cluster& c) { c.Stop({2, 3}); }, "0 of 1 serving, 1 read-only"}},
      {"ParamoShardsUnderReplicated",
       {[](Cluster& c) { c.state.set_replicas(4); },
        "1 of 1 shards have fewer than 4 replicas"}},
      {"ParamoServerOutOfReach",
       {[](Cluster& c) { c.server(2).set_out_of_reach(true); },
        "up but unreachable: s2"}},
      {"ParamoJobHeldUp",
       {[](Cluster& c) { c.job.mutable_holdup()->set_expected(false); },
        "job ads: 2 workers have waited 12 s for rank 1"}},
      {"ParamoSnapshotTooOld",
       {[](Cluster& c) { c.Set(0, kAge, 26 * 3600 + 1); },
        "the newest snapshot is 26.0 hours old"}},
      {"ParamoServerSick",
       {[](Cluster& c) {
          c.server(2).set_sickness(v1::SICKNESS_STALLED);
          c.server(2).set_sickness_cause("its log hangs");
        },
        "up but without progress: server 2 (s2) is stalled (its log hangs)"}},
      {"ParamoLinkBroken",
       {[](Cluster& c) {
          c.server(2).add_broken_links(3);
          c.server(3).add_broken_links(2);
        },
        "no replication between: server 2 (s2) and server 3 (s3)"}},
      {"ParamoReplicasLackRoom",
       {[](Cluster& c) {
          c.server(2).mutable_room()->set_lacking_bytes(3 << 19);
        },
        "replicas fit on no disk: server 2 (s2) lacks 2 MiB"}},
      {"ParamoNoRoomForRepair",
       {[](Cluster& c) {
          c.server(1).mutable_room()->set_loss_lacking_bytes(1);
          c.server(3).mutable_room()->set_loss_lacking_bytes(uint64_t{40}
                                                             << 30);
        },
        "the cluster could not absorb the loss of a server: server 1 (s1) "
        "would lack 1 MiB, server 3 (s3) would lack 40 GiB"}},
      {"ParamoZoneCritical",
       {[](Cluster& c) { c.server(2).set_zone("z1"); },
        "losing zone z1 would stop training: it has 2 of 3 servers, and "
        "failover needs half of them"}},
      {"ParamoClockWrong",
       {[](Cluster& c) {
          auto& outlier = *c.state.mutable_dates()->add_outliers();
          outlier.set_server(2);
          outlier.set_offset_seconds(-7200);
        },
        "wrong clocks: server 2 (s2) is 2.0 hours behind"}},
      {"ParamoServerSlow",
       {[](Cluster& c) { c.Set(0, ProbeMetric(2), 0.021); },
        "slow to answer: server 2 (s2) takes 21 ms against 0.0 ms from the "
        "coordinator"}},
      {"ParamoLinkSlow",
       {[](Cluster& c) { c.Set(1, kLink, 0.021); },
        "slow links: server 1 (s1) to server 3 (s3) takes 21 ms against 0.0 "
        "ms"}},
      {"ParamoDiskSlow",
       {[](Cluster& c) { c.Set(3, "paramo_disk_seconds", 0.051); },
        "slow to write or sync the log: server 3 (s3) takes 51 ms against 0.0 "
        "ms"}},
      {"ParamoTableCrowdsServer",
       {[](Cluster& c) {
          c.Set(1, kCrowding, 0.8);
          c.Set(2, kCrowding, 0.9);
        },
        "takes the memory that other tables in use need: ads (90% on s1, s2)"}},
      {"ParamoSnapshotIncomplete",
       {[](Cluster& c) {
          c.Set(0, R"(paramo_coordinator_snapshot_missing{name="ads"})", 1);
        },
        "missing from the latest snapshot: ads"}},
      {"ParamoSnapshotScheduleFailing",
       {[](Cluster& c) { c.schedule.set_last_error("full"); },
        "snapshot schedules failing: nightly (full)"}},
      {"ParamoMemoryHigh",
       {[](Cluster& c) { c.Set(1, "paramo_resident_memory_bytes", 901); },
        "over 90% of the memory limit: s1"}},
      {"ParamoFlushFailing",
       {[](Cluster& c) { c.Set(2, "paramo_flush_failing", 1); },
        "failing to write rows to disk: s2"}},
      {"ParamoRequestsFailing",
       {[](Cluster& c) {
          c.seen.processes[1].troubles = {
              {"push", "newer", absl::Seconds(1), 1, true}};
          c.seen.processes[2].troubles = {
              {"push", "no memory", absl::Seconds(2), 1, true}};
        },
        "push on s1, s2: no memory"}},
      {"ParamoWorkStalled",
       {[](Cluster& c) { c.seen.processes[0].troubles = {{"drain", "stuck"}}; },
        "drain on c: stuck"}},
      {"ParamoReplicasDamaged",
       {[](Cluster& c) { c.Set(2, "paramo_damaged_shards", 1); },
        "damaged replicas on: s2"}},
      {"ParamoCopiesConflict",
       {[](Cluster& c) { c.state.mutable_shards(0)->add_conflicting(2); },
        "server 2 (s2) may have acknowledged pushes that the primaries lack, "
        "in "
        "shards: 0"}},
      {"ParamoDataLost",
       {[](Cluster& c) {
          c.state.add_tables()->mutable_spec()->set_name("ads");
          c.state.add_losses()->add_tables(0);
        },
        "table ads may have lost acknowledged pushes in a recovery at "
        "1970-01-01T00:00:00Z, because all replicas crashed"}},
      {"ParamoErasureLogNearlyFull",
       {[](Cluster& c) {
          c.state.add_tables()->mutable_spec()->set_name("ads.erased-keys");
          v1::ErasureLog& log = *c.state.add_erasure_logs();
          log.set_name("ads.erased-keys");
          log.set_keys(76);
          c.state.set_erased_keys_max(100);
        },
        "nearly full: ads.erased-keys (76 of 100 keys)"}},
      {"ParamoDiskFull",
       {[](Cluster& c) { c.Set(3, "paramo_disk_full", 1); },
        "full, so pushes are refused: s3"}},
      {"ParamoTableFillsServer",
       {[](Cluster& c) { c.Set(2, kFill, 0.76); },
        "the largest table of a nearly full server: ads on s2"}},
      {"ParamoQuotaNearlyFull",
       {[](Cluster& c) { c.Set(0, kQuotaUse, 91); },
        "nearly full: ads. (91%)"}},
      {"ParamoStoragePressureHigh",
       {[](Cluster& c) { c.Set(1, "paramo_storage_pressure", 0.51); },
        "over 50% storage pressure: s1"}},
      {"ParamoCertificateExpiring",
       {[](Cluster& c) { c.Set(2, ExpiryMetric("ca.crt"), 14 * kDay - 1); },
        "certificates about to expire: ca.crt of s2 (14.0 days)"}},
      {"ParamoCertificateReloadFailing",
       {[](Cluster& c) { c.Set(1, "paramo_tls_reload_failing", 1); },
        "unusable new TLS files: s1"}},
  };
}

// Returns the least verdict that each alert about the cluster deserves. The
// checks do not see serving processes, whose alerts come last in the file.
std::map<std::string, Verdict> ReadAlerts() {
  std::ifstream file(test::SourcePath("deploy/helm/paramo/files/alerts.yaml"));
  std::map<std::string, Verdict> alerts;
  std::string alert;
  for (std::string line; std::getline(file, line);) {
    absl::string_view text = absl::StripAsciiWhitespace(line);
    if (text == "- name: paramo-serving") break;
    if (absl::ConsumePrefix(&text, "- alert: ")) {
      alert = std::string(text);
      alerts[alert] = Verdict::kCare;
    } else if (absl::StrContains(text, "severity: critical")) {
      alerts[alert] = Verdict::kBad;
    }
  }
  return alerts;
}

TEST(HealthChecks, EveryAlertHasACheckThatFindsItsCondition) {
  const std::map<std::string, Verdict> alerts = ReadAlerts();
  const std::map<std::string, Fault> faults = FaultsByAlert();
  std::map<std::string, std::set<std::string>> checks_by_alert;
  for (const Check& check : AllChecks()) {
    for (const std::string& alert : check.alerts) {
      EXPECT_TRUE(alerts.contains(alert)) << alert << " is not an alert";
      checks_by_alert[alert].insert(check.name);
    }
  }
  for (const auto& [alert, least] : alerts) {
    SCOPED_TRACE(alert);
    ASSERT_TRUE(checks_by_alert.contains(alert))
        << "add a check to common/health/checks.cc";
    ASSERT_TRUE(faults.contains(alert)) << "add a fault to this test";
    Cluster cluster;
    faults.at(alert).cause(cluster);
    std::vector<std::string> found;
    for (const Finding& finding : RunChecks(cluster.seen)) {
      if (checks_by_alert[alert].contains(finding.what) &&
          finding.verdict >= least && !finding.advice.empty()) {
        found.push_back(finding.found);
      }
    }
    EXPECT_THAT(found, ElementsAre(faults.at(alert).found));
  }
}

TEST(HealthChecks, FiguresAtTheThresholdsAreGood) {
  Cluster cluster;
  cluster.state.add_tables()->mutable_spec()->set_name("ads.erased-keys");
  v1::ErasureLog& log = *cluster.state.add_erasure_logs();
  log.set_name("ads.erased-keys");
  log.set_keys(75);
  cluster.state.set_erased_keys_max(100);
  EXPECT_EQ(RunChecks(cluster.seen).size(), AllChecks().size());
  EXPECT_THAT(cluster.Report(), IsEmpty());
}

TEST(HealthChecks, WhatIsNotReportedGetsNoVerdict) {
  Cluster cluster;
  cluster.seen.processes[0].metrics = {{"paramo_coordinator_state_version", 1},
                                       {kAge, NAN}};  // no snapshot yet
  for (const int id : {1, 2, 3}) cluster.server(id).clear_zone();
  for (const int id : {1, 2, 3}) cluster.server(id).set_host("h");
  cluster.seen.schedules.clear();
  cluster.seen.jobs.clear();
  for (const int id : {1, 2, 3}) cluster.seen.processes[id].metrics.clear();
  std::vector<std::string> checks;
  for (const Finding& one : RunChecks(cluster.seen)) checks.push_back(one.what);
  EXPECT_THAT(checks, ElementsAre("coordinators", "servers", "shards",
                                  "replicas", "shard count", "limits"));
  EXPECT_THAT(cluster.Report(), IsEmpty());
}

TEST(HealthChecks, ProcessesThatCouldNotBeAskedAreProblems) {
  Cluster cluster;
  cluster.seen.processes[1].status = absl::DeadlineExceededError("");
  cluster.seen.processes[2].status = absl::UnavailableError("");
  cluster.seen.processes[2].unreachable = true;
  cluster.seen.processes.push_back(
      {Process::kCoordinator, "standby", absl::UnavailableError("")});
  EXPECT_THAT(cluster.Report(),
              ElementsAre("BAD up but unreachable: s2; sent no metrics: s1",
                          "care no answer from: standby"));
  cluster.seen.processes.clear();
  EXPECT_THAT(cluster.Report(), ElementsAre(EndsWith("are not checked")));
}

TEST(HealthChecks, AnOutageIsExplainedByWhatBecameOfTheReplicas) {
  using ::testing::HasSubstr;
  Cluster cluster;
  for (const int id : {1, 2, 3}) cluster.server(id).set_incarnation(9);
  EXPECT_THAT(cluster.Report(), ElementsAre(HasSubstr("without proof")));
  for (const int id : {1, 2, 3}) cluster.server(id).add_former_incarnations();
  EXPECT_THAT(cluster.Report(), ElementsAre(HasSubstr("power loss")));
  cluster.server(1).mutable_former_incarnations(0)->set_kept(
      v1::FormerIncarnation::LOGGED);
  EXPECT_THAT(cluster.Report(), ElementsAre(HasSubstr("replay their logs")));
  cluster.state.mutable_shards(0)->add_outdated(1);
  EXPECT_THAT(cluster.Report(),
              ElementsAre(EndsWith("server 1 (s1) returned with older data")));
  cluster.Stop({2});
  EXPECT_EQ(cluster.Report().at(0), "BAD 0 of 1 serving, 1 offline");
  cluster.server(2).set_replaced_by(4);
  EXPECT_THAT(cluster.Report().at(0), EndsWith("have replaced server 2 (s2)"));
}

TEST(HealthChecks, OneReplicaOnSeveralServersIsAProblemUnlessChosen) {
  Cluster cluster;
  cluster.state.set_replicas(1);
  EXPECT_THAT(cluster.Report(), IsEmpty());
  cluster.state.set_replicas_are_default(true);
  EXPECT_THAT(cluster.Report(), ElementsAre(EndsWith("any server loses rows")));
  for (const int id : {2, 3}) cluster.server(id).set_drained(true);
  EXPECT_THAT(cluster.Report(), IsEmpty());
}

TEST(HealthChecks, AStalledServerIsNotCalledUnreachable) {
  Cluster cluster;
  cluster.server(3).set_out_of_reach(true);
  cluster.server(3).set_sickness(v1::SICKNESS_STALLED);
  cluster.seen.processes[3].status = absl::DeadlineExceededError("");
  cluster.seen.processes[3].unreachable = true;
  EXPECT_THAT(cluster.Report(),
              testing::Contains(testing::HasSubstr("(s3) is stalled")));
  for (const Finding& finding : RunChecks(cluster.seen)) {
    if (finding.what == "servers") {
      EXPECT_EQ(finding.found, "3 up");
    }
  }
}

TEST(HealthChecks, SchedulesThatCannotBeListedAreCounted) {
  Cluster cluster;
  cluster.seen.schedules.clear();
  cluster.Set(0, kFailing, 2);
  EXPECT_THAT(cluster.Report(),
              ElementsAre("care snapshot schedules failing: 2"));
}

TEST(HealthChecks, AnExpiredCertificateIsBad) {
  Cluster cluster;
  cluster.Set(3, ExpiryMetric("tls.crt"), -1);
  EXPECT_THAT(cluster.Report(),
              ElementsAre("BAD expired certificates: tls.crt of s3"));
}

TEST(HealthChecks, TheFullDiskOfADrainedServerIsNotBad) {
  Cluster cluster;
  cluster.Set(3, "paramo_disk_full", 1);
  cluster.server(3).set_drained(true);
  EXPECT_EQ(WorstVerdict(RunChecks(cluster.seen)), Verdict::kCare);
}

TEST(HealthChecks, ANameOfTwoRunningServersIsAProblem) {
  Cluster cluster;
  cluster.server(1).set_name("a");
  cluster.server(3).set_name("a");
  EXPECT_THAT(cluster.Report(), ElementsAre("care several have the --name: a"));
}

TEST(HealthChecks, AServerThatIsDownIsListedWithItsName) {
  Cluster cluster;
  cluster.server(3).set_name("rack-7");
  cluster.Stop({3});
  EXPECT_THAT(cluster.Report(),
              testing::Contains(testing::HasSubstr("down: s3 (rack-7)")));
}

TEST(HealthChecks, ADeadReplicaThatCannotBeDroppedIsBad) {
  Cluster cluster;
  cluster.state.set_replicas(2);
  v1::Shard& shard = *cluster.state.mutable_shards(0);
  shard.set_min_insync(1);
  shard.mutable_in_sync()->RemoveLast();
  cluster.Stop({2});
  EXPECT_EQ(WorstVerdict(RunChecks(cluster.seen)), Verdict::kCare);
  cluster.Stop({3});
  EXPECT_EQ(cluster.Report().front(), "BAD 0 of 1 serving, 1 read-only");
  shard.mutable_in_sync()->RemoveLast();  // dropped in time
  EXPECT_EQ(WorstVerdict(RunChecks(cluster.seen)), Verdict::kCare);
}

TEST(HealthChecks, APrimaryThatWaitsForMoreServersIsBad) {
  Cluster cluster;
  cluster.seen.processes[1].served_shards.clear();
  EXPECT_THAT(cluster.Report(), IsEmpty());  // it may have handed over since
  for (int i = 0; i < 4; ++i) {
    cluster.state.add_servers()->set_status(v1::SERVER_STATUS_DOWN);
  }
  EXPECT_EQ(cluster.Report().front(),
            "BAD 0 of 1 serving, 1 waiting for more servers");
}

TEST(HealthChecks, DamageIsBadOnlyWithoutAnIntactReplica) {
  Cluster cluster;
  cluster.server(1).add_damaged_shards(0);
  cluster.server(1).set_damage("7.sst is missing");
  EXPECT_THAT(cluster.Report(),
              ElementsAre("care damaged replicas to be repaired: 1 on s1 "
                          "(7.sst is missing)"));
  cluster.server(2).add_damaged_shards(0);
  cluster.Stop({3});
  EXPECT_EQ(cluster.Report().front(),
            "BAD damaged replicas without an intact copy: 1 on s1 "
            "(7.sst is missing), 1 on s2");
}

TEST(HealthChecks, AShardThatIsOfflineAfterDamageNamesTheCauseAndTheRemedy) {
  Cluster cluster;
  cluster.state.mutable_shards(0)->mutable_in_sync()->DeleteSubrange(1, 2);
  cluster.server(1).set_incarnation(2);
  cluster.server(1).add_damaged_shards(0);
  cluster.server(1).set_damage("log/ is missing");
  const Finding shards = Problems(RunChecks(cluster.seen)).front();
  EXPECT_EQ(shards.found,
            "0 of 1 serving, 1 offline; damaged: 1 on s1 (log/ is missing)");
  EXPECT_THAT(shards.advice, EndsWith("`paramo cluster recover`"));
}

TEST(HealthChecks, ReplicasThatABrokenLinkKeepsAwayNeedNoNewServer) {
  Cluster cluster;
  cluster.state.mutable_shards(0)->mutable_in_sync()->RemoveLast();
  cluster.server(1).add_broken_links(3);
  cluster.server(3).add_broken_links(1);
  const Finding replicas = Problems(RunChecks(cluster.seen)).front();
  EXPECT_EQ(replicas.what, "replicas");
  EXPECT_THAT(replicas.advice, testing::StartsWith("repair the broken links"));
}

TEST(HealthChecks, ATableWithAHiddenNameIsStillReported) {
  Cluster cluster;
  cluster.seen.processes[1]
      .metrics[R"(paramo_table_crowding{resource="traffic",table=""})"] = 0.7;
  EXPECT_THAT(cluster.Report(),
              ElementsAre(EndsWith("a table outside your prefix (70% on s1)")));
}

TEST(HealthChecks, AServerThatHasUsedUpItsGraceInCrashesIsAProblem) {
  Cluster cluster;
  cluster.server(2).set_recent_failures(3);
  cluster.server(2).set_grace_left_ms(5000);
  EXPECT_THAT(cluster.Report(), ElementsAre());
  cluster.server(2).set_grace_left_ms(0);
  EXPECT_THAT(cluster.Report(), ElementsAre("care failed repeatedly: s2"));
}

TEST(HealthChecks, ARefusedDuplicateIsAProblem) {
  Cluster cluster;
  cluster.seen.processes[0].metrics["paramo_coordinator_duplicate_servers"] = 2;
  EXPECT_THAT(cluster.Report(), ElementsAre("care duplicates refused: 2"));
}

TEST(HealthChecks, ADrainedServerIsNeitherSlowNorUnstable) {
  Cluster cluster;
  cluster.Set(0, ProbeMetric(2), 1);
  cluster.server(2).set_recent_failures(9);
  EXPECT_THAT(cluster.Report(), testing::SizeIs(2));
  cluster.server(2).set_drained(true);
  EXPECT_THAT(cluster.Report(), IsEmpty());
}

TEST(MostAreDownTest, DoesNotCountTheRetired) {
  v1::ClusterState state;
  for (uint32_t id = 1; id <= 5; ++id) {
    v1::Server& server = *state.add_servers();
    server.set_id(id);
    server.set_status(id <= 2 ? v1::SERVER_STATUS_UP : v1::SERVER_STATUS_DOWN);
    server.set_drained(id >= 4);
  }
  EXPECT_FALSE(MostAreDown(state));  // one of three
  state.add_shards()->add_in_sync()->set_server(4);
  state.add_shards()->add_learners()->set_server(5);
  EXPECT_FALSE(MostAreDown(state));  // although shards name them
  state.mutable_servers(3)->set_drained(false);
  EXPECT_FALSE(MostAreDown(state));  // two of four
  state.mutable_servers(4)->set_drained(false);
  EXPECT_TRUE(MostAreDown(state));
}

TEST(HealthChecks, LongListsAreCut) {
  Cluster cluster;
  for (int i = 0; i < 10; ++i) cluster.state.add_servers()->set_address("x");
  EXPECT_THAT(cluster.Report(), testing::Contains(EndsWith("x, x and 2 more")));
}

}  // namespace
}  // namespace paramo::health
