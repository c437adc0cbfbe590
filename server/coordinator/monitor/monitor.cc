#include "server/coordinator/monitor/monitor.h"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <functional>
#include <future>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/build.h"
#include "common/base/periodic_thread.h"
#include "common/health/erasure_check.h"
#include "common/health/recovery_checks.h"
#include "common/health/shard_health.h"
#include "common/health/sickness_checks.h"
#include "common/health/zone_check.h"
#include "paramo/v1/monitor.pb.h"
#include "server/coordinator/monitor/job_gauges.h"
#include "server/coordinator/monitor/job_selection.h"
#include "server/coordinator/monitor/quota_gauges.h"

namespace paramo {
namespace {

constexpr absl::Duration kSamplePeriod = absl::Seconds(1);

double UnixSecondsOf(const Calendar& calendar) {
  return absl::ToDoubleSeconds(calendar.Now().time - absl::UnixEpoch());
}

bool IsHeldUp(const v1::JobReport& job) {
  return job.holdup().kind() != v1::JobHoldup::NONE && !job.holdup().expected();
}

std::map<MetricLabels, double> ListLackingBytes(const v1::ClusterState* state) {
  std::map<MetricLabels, double> lacking;
  if (state == nullptr) return lacking;
  for (const v1::Server& server : state->servers()) {
    if (server.room().lacking_bytes() == 0) continue;
    lacking[{{"server", absl::StrCat(server.id())}}] =
        static_cast<double>(server.room().lacking_bytes());
  }
  return lacking;
}

uint64_t SumLossLacking(const v1::ClusterState& state) {
  uint64_t bytes = 0;
  for (const v1::Server& server : state.servers()) {
    bytes += server.room().loss_lacking_bytes();
  }
  return bytes;
}

size_t SumCommitted(const ReplicaSets& sets) {
  size_t records = 0;
  for (const CommitPosition& position : sets.evidence().committed()) {
    records += position.lsn;
  }
  return records;
}

class SamplingMonitor final : public Monitor {
 public:
  explicit SamplingMonitor(const Options& options);

  v1::Overview ComputeOverview(const std::string& job) const override;

 private:
  struct Sample {
    v1::Overview overview;  // jobs, events, snapshots and schedules
    std::vector<RunPtr> runs;
    std::map<MetricLabels, double> foreign_tables;
  };

  void AddShardGauges();
  void AddServerGauges();
  size_t CountUnheard(const v1::ClusterState& state) const;
  void AddSampledGauges();
  void AddSnapshotGauges();
  Sample FetchSample();
  Sample ReadCore(Core& core, absl::Duration now);

  const Options options_;
  QuotaGauges quota_gauges_{options_.metrics};  // used by thread_
  JobGauges job_gauges_{options_.metrics};      // likewise
  health::GaugeFamily lacking_room_{
      // likewise
      options_.metrics, "paramo_coordinator_lacking_bytes",
      "Disk space that a server lacks for replicas that fit on no server."};
  health::GaugeFamily foreign_tables_{
      // likewise
      options_.metrics, "paramo_coordinator_foreign_tables",
      "Tables of a server that was refused as part of another cluster."};

  // Set by FetchSample. Relaxed: each is a number on its own.
  std::atomic<size_t> duplicates_{0};
  std::atomic<size_t> waiting_shards_{0};
  std::atomic<size_t> held_up_jobs_{0};
  std::atomic<size_t> committed_records_{0};

  mutable Mutex mu_;
  Sample sample_ ABSL_GUARDED_BY(mu_);

  std::vector<MetricsRegistry::Token> gauges_;
  PeriodicThread thread_;
};

SamplingMonitor::SamplingMonitor(const Options& options) : options_(options) {
  AddShardGauges();
  AddServerGauges();
  AddSampledGauges();
  AddSnapshotGauges();
  thread_.Start("monitor", [this] {
    Sample sample = FetchSample();
    quota_gauges_.Set(sample.overview);
    job_gauges_.Set(sample.overview, sample.runs,
                    UnixSecondsOf(options_.calendar));
    lacking_room_.Set(ListLackingBytes(options_.watch.state().get()));
    foreign_tables_.Set(sample.foreign_tables);
    MutexLock lock(mu_);
    sample_ = std::move(sample);
    return kSamplePeriod;
  });
}

void SamplingMonitor::AddShardGauges() {
  const auto add = [this](const char* name, const char* help,
                          std::set<v1::ShardHealth> counted) {
    gauges_.push_back(options_.metrics.AddGaugeFunction(
        name, help, {}, [this, counted]() -> double {
          const auto state = options_.watch.state();
          if (state == nullptr) return 0;
          return std::ranges::count_if(
              ComputeShardHealth(*state),
              [&](v1::ShardHealth health) { return counted.contains(health); });
        }));
  };
  add("paramo_coordinator_shards_offline", "Shards that no primary serves.",
      {v1::SHARD_HEALTH_OFFLINE, v1::SHARD_HEALTH_NO_PRIMARY});
  add("paramo_coordinator_shards_read_only",
      "Served shards with too few replicas to accept pushes.",
      {v1::SHARD_HEALTH_READ_ONLY});
  add("paramo_coordinator_shards_under_replicated",
      "Served shards with fewer in-sync replicas than configured.",
      {v1::SHARD_HEALTH_UNDER_REPLICATED, v1::SHARD_HEALTH_READ_ONLY});
}

void SamplingMonitor::AddServerGauges() {
  using Count = std::function<size_t(const v1::ClusterState&)>;
  const auto add = [this](const char* name, const char* help, Count count) {
    gauges_.push_back(options_.metrics.AddGaugeFunction(
        name, help, {}, [this, count]() -> double {
          const auto state = options_.watch.state();
          return state == nullptr ? 0 : static_cast<double>(count(*state));
        }));
  };
  add("paramo_coordinator_servers_sick",
      "Servers that are up but stalled, isolated or unreached by clients.",
      health::CountSickServers);
  add("paramo_coordinator_links_broken",
      "Pairs of servers that are up and cannot replicate with each other.",
      health::CountBrokenLinks);
  add("paramo_coordinator_zones_critical",
      "Zones whose loss would stop training.", [](const auto& state) {
        return health::FindCriticalZones(state).size();
      });
  add("paramo_coordinator_loss_lacking_bytes",
      "Disk space that the cluster lacks to absorb the loss of any one server.",
      SumLossLacking);
  add("paramo_coordinator_losses",
      "Recoveries that may have lost pushes, and are not yet acknowledged.",
      health::CountLosses);
  add("paramo_coordinator_erased_keys", "Keys in the largest erasure log.",
      health::CountErasedKeys);
  add("paramo_coordinator_erased_keys_limit",
      "Keys that an erasure log may hold; 0 before the first erasure.",
      [](const auto& state) { return state.erased_keys_max(); });
  add("paramo_coordinator_shards_conflicting",
      "Shards with a conflicting copy that waits for an operator.",
      health::CountConflicts);
  add("paramo_coordinator_clocks_wrong",
      "Servers and coordinators whose date differs from the cluster's.",
      [](const auto& state) { return state.dates().outliers_size(); });
  add("paramo_coordinator_date_lacks_majority",
      "1 while rows do not expire because no date has a majority.",
      [](const auto& state) { return state.dates().lacks_majority(); });
  add("paramo_coordinator_servers_unheard",
      "Servers that count as up but have sent this leader no heartbeat yet.",
      [this](const auto& state) { return CountUnheard(state); });
}

size_t SamplingMonitor::CountUnheard(const v1::ClusterState& state) const {
  const auto term = options_.leadership.Current();
  if (!term.ok()) return 0;
  return std::ranges::count_if(state.servers(), [&](const v1::Server& one) {
    return one.status() == v1::SERVER_STATUS_UP &&
           !(*term)->liveness.LastHeartbeat(one.id(), one.incarnation());
  });
}

void SamplingMonitor::AddSampledGauges() {
  const auto add = [this](const char* name, const char* help,
                          const std::atomic<size_t>* count) {
    gauges_.push_back(options_.metrics.AddGaugeFunction(
        name, help, {}, [this, count]() -> double {
          if (options_.watch.state() == nullptr) return 0;
          return static_cast<double>(count->load(std::memory_order_relaxed));
        }));
  };
  add("paramo_coordinator_duplicate_servers",
      "Copied or older data directories that were refused lately.",
      &duplicates_);
  add("paramo_coordinator_shards_waiting",
      "Shards that are not served until half of the servers are up.",
      &waiting_shards_);
  add("paramo_coordinator_jobs_held_up",
      "Jobs whose workers wait for a slow or hung worker.", &held_up_jobs_);
  add("paramo_known_committed_records",
      "Log records that servers have reported as committed, over all shards.",
      &committed_records_);
}

void SamplingMonitor::AddSnapshotGauges() {
  gauges_.push_back(options_.metrics.AddGaugeFunction(
      "paramo_coordinator_snapshot_age_seconds",
      "Age of the newest committed snapshot; NaN if none, and on a standby.",
      {}, [this] {
        MutexLock lock(mu_);
        const double newest = sample_.overview.snapshots().newest_committed();
        return newest == 0 ? NAN : UnixSecondsOf(options_.calendar) - newest;
      }));
  gauges_.push_back(options_.metrics.AddGaugeFunction(
      "paramo_coordinator_snapshot_schedules_failing",
      "Snapshot schedules whose last run failed.", {}, [this]() -> double {
        MutexLock lock(mu_);
        return std::ranges::count_if(
            sample_.overview.schedules(),
            [](const auto& one) { return !one.last_error().empty(); });
      }));
}

// Returns an empty sample while this coordinator does not lead.
SamplingMonitor::Sample SamplingMonitor::FetchSample() {
  const auto term = options_.leadership.Current();
  if (!term.ok()) return {};
  // Shared with the loop, which may still be in set_value when this returns.
  auto result = std::make_shared<std::promise<Sample>>();
  std::future<Sample> done = result->get_future();
  const auto read = [this, result](Core& core, absl::Duration now) {
    result->set_value(ReadCore(core, now));
  };
  return (*term)->loop->Post(read).ok() ? done.get() : Sample();
}

// Runs on the coordinator's loop.
SamplingMonitor::Sample SamplingMonitor::ReadCore(Core& core,
                                                  absl::Duration now) {
  duplicates_.store(core.duplicates().CountRecent(now),
                    std::memory_order_relaxed);
  waiting_shards_.store(core.membership().CountWaiting(),
                        std::memory_order_relaxed);
  committed_records_.store(SumCommitted(core.membership().replica_sets()),
                           std::memory_order_relaxed);
  v1::ListJobsReply jobs;
  core.jobs().FillList(now, &jobs);
  jobs.mutable_jobs()->MergeFrom(jobs.federations());
  held_up_jobs_.store(std::ranges::count_if(jobs.jobs(), IsHeldUp),
                      std::memory_order_relaxed);
  for (v1::JobReport& job : *jobs.mutable_jobs()) {
    job.mutable_state()->clear_members();  // session ids are not for display
  }
  v1::ListSchedulesReply schedules;
  core.schedules().FillList(&schedules);
  v1::ListQuotasReply quotas;
  core.quotas().FillList(quotas);

  v1::Overview overview;
  overview.mutable_jobs()->Swap(jobs.mutable_jobs());
  overview.mutable_schedules()->Swap(schedules.mutable_schedules());
  overview.mutable_quotas()->Swap(quotas.mutable_quotas());
  *overview.mutable_snapshots() = core.snapshot_outcomes().Read();
  *overview.mutable_events() = core.history().events()->events();
  overview.set_unavailable(std::string(core.suspension().message()));
  std::map<MetricLabels, double> foreign;
  for (const auto& [address, tables] : core.foreign_servers().ListRecent(now)) {
    foreign[{{"address", address}}] = tables;
  }
  return {std::move(overview), core.history().ListRuns(), std::move(foreign)};
}

v1::Overview SamplingMonitor::ComputeOverview(const std::string& job) const {
  const auto state = options_.watch.state();
  const absl::Status leading = options_.leadership.Current().status();
  v1::Overview overview;
  {
    MutexLock lock(mu_);
    overview = sample_.overview;
    SelectJob(job, sample_.runs, overview);
  }
  for (v1::JobReport& listed : *overview.mutable_jobs()) listed.clear_workers();
  overview.set_build(kBuild);
  overview.set_now(UnixSecondsOf(options_.calendar));
  if (!leading.ok()) overview.set_unavailable(std::string(leading.message()));
  if (!leading.ok() || state == nullptr) return overview;
  *overview.mutable_state() = *state;
  overview.mutable_state()->clear_jobs();
  for (const v1::ShardHealth health : ComputeShardHealth(*state)) {
    overview.add_shard_health(health);
  }
  return overview;
}

}  // namespace

std::unique_ptr<Monitor> Monitor::Start(const Options& options) {
  return std::make_unique<SamplingMonitor>(options);
}

}  // namespace paramo
