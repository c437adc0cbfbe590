#include "server/coordinator/history/cluster_events.h"

#include <algorithm>
#include <functional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/health/shard_health.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo {
namespace {

// Equal changes of several shards within this time make one event.
constexpr double kSameEventSeconds = 30;
// A lasting holdup of a job is logged again after this time.
constexpr double kSameHoldupSeconds = 3600;

bool IsUpAndWell(const v1::Server& server) {
  return IsUpAndReachable(server) && server.sickness() == v1::SICKNESS_NONE;
}

std::string ServerCondition(const v1::Server& server) {
  if (server.status() != v1::SERVER_STATUS_UP) {
    return server.stopping() ? "stopped" : "is down";
  }
  if (server.out_of_reach() && !IsStalled(server)) {
    return "is out of reach";
  }
  if (server.sickness() != v1::SICKNESS_NONE) {
    return absl::StrCat("is sick: ", server.sickness_cause());
  }
  if (server.stopping()) return "is stopping";
  return server.drained() ? "is being drained" : "is up";
}

std::string DescribeDeaths(const v1::JobReport& job, uint32_t count) {
  constexpr int kNamedMax = 2;
  std::string text =
      absl::StrCat("Job ", job.spec().name(), " lost ",
                   count == 1 ? "a worker" : absl::StrCat(count, " workers"));
  int named = 0;
  for (const v1::WorkerReport& worker : job.workers()) {
    if (worker.live() || worker.left_because() != "dead") continue;
    if (named++ == kNamedMax) return text + " and more";
    const v1::WorkerActivity& activity = worker.progress().activity();
    absl::StrAppend(&text, named == 1 ? "; now dead: " : ", ", "rank ",
                    activity.has_rank() ? activity.rank() : worker.worker(),
                    " (", worker.host(), ", pid ", worker.pid(), ")");
  }
  return text;
}

// For example "2 (east-a)".
std::string NumberAndName(const v1::Server& server) {
  if (server.name().empty()) return absl::StrCat(server.id());
  return absl::StrCat(server.id(), " (", server.name(), ")");
}

}  // namespace

ClusterEvents::ClusterEvents()
    : list_(std::make_shared<v1::ListEventsReply>()) {}

ClusterEvents::~ClusterEvents() = default;

void ClusterEvents::Load(v1::ListEventsReply stored) {
  list_ = std::make_shared<v1::ListEventsReply>(std::move(stored));
  is_resuming_ = true;
}

void ClusterEvents::Observe(const v1::ClusterState& state, double now) {
  if (!state.runs().empty() && run_ != state.runs().rbegin()->id()) {
    run_ = state.runs().rbegin()->id();
    shards_.clear();
    Add(Kind::kNormal, "A coordinator began to lead", now);
  }
  for (const v1::Server& server : state.servers()) ObserveServer(server, now);
  for (int id = 0; const v1::ShardHealth health : ComputeShardHealth(state)) {
    ObserveShard(state.shards(id++), health, now);
  }
  is_resuming_ = false;
}

void ClusterEvents::Observe(const v1::JobReport& job, double now) {
  const std::string& name = job.spec().name();
  if (jobs_.size() > kJobsMax) jobs_.clear();
  SeenJob& seen = jobs_[name];
  if (seen.id != job.state().id()) seen = {job.state().id(), job.deaths()};
  const uint32_t deaths = std::exchange(seen.deaths, job.deaths());
  if (deaths < job.deaths()) {
    Add(Kind::kFailure, DescribeDeaths(job, job.deaths() - deaths), now)
        .set_job(name);
  }
  // The other workers may still finish the run, which then has no error.
  const bool had_error = std::exchange(seen.has_error, !job.error().empty());
  if (seen.has_error && !had_error &&
      std::ranges::any_of(job.workers(), &v1::WorkerReport::live)) {
    Add(Kind::kFailure,
        absl::StrCat("A worker of job ", name, " failed: ", job.error()), now)
        .set_job(name);
  }
  const v1::JobHoldup& holdup = job.holdup();
  if (holdup.kind() != v1::JobHoldup::NONE && !holdup.expected() &&
      (seen.held_up_at == 0 || now - seen.held_up_at > kSameHoldupSeconds)) {
    seen.held_up_at = now;
    Add(Kind::kFailure,
        absl::StrCat("Job ", name, " waits for ", holdup.awaited()), now)
        .set_job(name);
  }
}

void ClusterEvents::AddFailure(const v1::Run& run, double now) {
  Add(Kind::kFailure,
      absl::StrCat("Job ", run.job(), " failed in run ", run.id(), ": ",
                   run.error()),
      now)
      .set_job(run.job());
}

void ClusterEvents::ForgetJob(const std::string& job) {
  jobs_.erase(job);
  const auto is_of_job = [&](const auto& event) { return event.job() == job; };
  if (std::ranges::none_of(list_->events(), is_of_job)) return;
  auto& events = *Edit().mutable_events();
  events.erase(std::remove_if(events.begin(), events.end(), is_of_job),
               events.end());
}

void ClusterEvents::ObserveServer(const v1::Server& server, double now) {
  const v1::Server before = FindServer(server.id());
  servers_[server.id()] = std::make_unique<v1::Server>(server);
  if (is_resuming_) return;
  const std::string name = "Server " + NumberAndName(server);
  for (const uint32_t peer : server.broken_links()) {
    if (peer < server.id() ||
        std::ranges::contains(before.broken_links(), peer)) {
      continue;
    }
    Add(Kind::kFailure,
        absl::StrCat("The link between servers ", server.id(), " and ", peer,
                     " is broken"),
        now);
  }
  const std::string condition = ServerCondition(server);
  if (before.incarnation() != server.incarnation() ||
      ServerCondition(before) != condition) {
    const bool failed = !IsUpAndWell(server) && !server.stopping();
    Add(failed ? Kind::kFailure : Kind::kNormal,
        absl::StrCat(name, " ", condition), now);
  }
  if (server.room().disk_full() && !before.room().disk_full()) {
    Add(Kind::kFailure, name + " has a full disk", now);
  } else if (!server.room().disk_full() && before.room().disk_full() &&
             IsUpAndWell(server)) {
    Add(Kind::kNormal, name + " has disk space again", now);
  }
}

void ClusterEvents::ObserveShard(const v1::Shard& shard, int health,
                                 double now) {
  if (health == v1::SHARD_HEALTH_NO_PRIMARY) return;
  Settled& settled = shards_[shard.id()];
  const std::optional<int> before = std::exchange(settled.health, health);
  if (health == v1::SHARD_HEALTH_OFFLINE) {
    if (before != health) AddForShard(Kind::kFailure, "Offline", now);
    return;
  }
  if (settled.primary != 0 && settled.primary != shard.primary()) {
    const v1::Server& old = FindServer(settled.primary);
    const bool planned = old.incarnation() == settled.incarnation &&
                         (IsUpAndWell(old) || old.stopping());
    AddForShard(planned ? Kind::kNormal : Kind::kFailure,
                absl::StrCat(planned ? "Handover" : "Failover", " from server ",
                             NumberAndName(old)),
                now);
  }
  settled.primary = shard.primary();
  settled.incarnation = FindServer(shard.primary()).incarnation();
  if (before == v1::SHARD_HEALTH_OFFLINE) {
    AddForShard(Kind::kNormal, "Back online", now);
  } else if (health == v1::SHARD_HEALTH_OK && before && before != health) {
    AddForShard(Kind::kNormal, "Fully replicated again", now);
  }
}

const v1::Server& ClusterEvents::FindServer(uint32_t id) const {
  const auto found = servers_.find(id);
  return found == servers_.end() ? v1::Server::default_instance()
                                 : *found->second;
}

v1::ClusterEvent& ClusterEvents::Add(Kind kind, const std::string& text,
                                     double now) {
  auto& events = *Edit().mutable_events();
  if (std::cmp_greater_equal(events.size(), kClusterEventsMax)) {
    const auto middle = events.begin() + events.size() / 2;
    const auto normal = std::find_if_not(
        events.begin(), middle, std::mem_fn(&v1::ClusterEvent::failure));
    events.erase(normal == middle ? events.begin() : normal);
  }
  v1::ClusterEvent& event = *events.Add();
  event.set_time(now);
  event.set_text(text);
  event.set_failure(kind == Kind::kFailure);
  return event;
}

void ClusterEvents::AddForShard(Kind kind, const std::string& text,
                                double now) {
  for (int i = list_->events_size() - 1; i >= 0; --i) {
    const v1::ClusterEvent& event = list_->events(i);
    if (event.shards() == 0 || now - event.time() > kSameEventSeconds) break;
    if (event.text() != text) continue;
    const uint32_t shards = event.shards() + 1;
    return Edit().mutable_events(i)->set_shards(shards);
  }
  Add(kind, text, now).set_shards(1);
}

// A failover changes thousands of shards in one state, so the list is copied
// only if Share has handed it out since the last change.
v1::ListEventsReply& ClusterEvents::Edit() {
  if (std::exchange(is_shared_, false)) {
    list_ = std::make_shared<v1::ListEventsReply>(*list_);
  }
  return *list_;
}

}  // namespace paramo
