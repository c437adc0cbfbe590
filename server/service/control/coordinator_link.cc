#include "server/service/control/coordinator_link.h"

#include <grpcpp/grpcpp.h>

#include <algorithm>
#include <deque>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/build.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/clock/failure_slack.h"
#include "common/clock/reminder.h"
#include "common/routing/lineage.h"
#include "common/transport/client/control_channel.h"
#include "common/transport/client/data_client.h"
#include "common/transport/client/state_reader.h"
#include "common/transport/grpc_time.h"
#include "common/transport/settings.h"
#include "paramo/v1/control.grpc.pb.h"
#include "server/service/control/cluster_release.h"
#include "server/service/control/watch_timeout.h"

namespace paramo {
namespace {

absl::Status FromGrpc(const grpc::Status& status) {
  return absl::Status(static_cast<absl::StatusCode>(status.error_code()),
                      status.error_message());
}

// A heartbeat without an answer for so long is given up, and the next
// coordinator asked. A frozen leader must not take longer to be left than the
// 600 ms that its successor gives servers to come.
constexpr absl::Duration kBeatTime = absl::Seconds(1);
constexpr absl::Duration kBeatTimeOfSeveral = absl::Milliseconds(250);

// While beats fail, a lost coordinator's connection is tried this often, not
// at gRPC's own growing intervals of up to 2 s: one that comes back gives its
// servers only 600 ms to be heard.
constexpr int kBeatsPerReconnect = 4;

// While no coordinator answers, one server after another is watched for so
// long.
constexpr absl::Duration kPeerWatchTime = absl::Seconds(1);

constexpr size_t kDamageTextBytes = 400;

constexpr size_t kNoCoordinator = ~size_t{0};

// Whether registering again may help. The coordinator ends the wait for a taken
// id, by admitting this process or by refusing it as a duplicate.
bool IsPassing(const absl::Status& status) {
  return absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status) ||
         absl::IsAborted(status) || absl::IsResourceExhausted(status) ||
         absl::IsAlreadyExists(status);
}

void LogRegistrationWait(const std::vector<std::string>& coordinators,
                         const absl::Status& cause, absl::Duration left) {
  const bool is_silent =
      absl::IsUnavailable(cause) || absl::IsDeadlineExceeded(cause);
  LogWarning(
      "waiting for the coordinator at %s: %s%s%s",
      absl::StrJoin(coordinators, ","), cause.message(),
      is_silent
          ? "; check --coordinator, and that paramo-coordinator is running"
          : "",
      left == absl::InfiniteDuration()
          ? ""
          : "; --register-timeout ends the wait in " +
                absl::FormatDuration(absl::Ceil(left, absl::Seconds(1))));
}

// Adds the report unless the cluster state already shows it.
void ReportDamage(const Damage& damage, const v1::ClusterState& state,
                  v1::HeartbeatRequest& beat) {
  for (const v1::Server& server : state.servers()) {
    if (server.id() == beat.server_id() &&
        std::ranges::equal(server.damaged_shards(), damage.shards)) {
      return;
    }
  }
  v1::DamageReport& report = *beat.mutable_damage();
  for (const uint32_t shard : damage.shards) report.add_shards(shard);
  report.set_cause(Printable(damage.cause, kDamageTextBytes));
}

void ReportHostDate(uint64_t host, v1::LocalDate& date) {
  date.set_unix_ms(absl::ToUnixMillis(ReadHostDate().time));
  date.set_host(host);
}

// Jobs are not recovered, and their members could exceed the message limit.
void ReportState(const v1::ClusterState& state, v1::ClusterState& report) {
  report = state;
  for (const v1::JobState& job : state.jobs()) {
    report.set_newest_job(std::max(report.newest_job(), job.id()));
  }
  report.clear_jobs();
}

void ReportFormerIncarnations(std::span<const FormerIncarnation> former,
                              v1::RegisterServerRequest& request) {
  for (const FormerIncarnation& one : former) {
    v1::FormerIncarnation& added = *request.add_former_incarnations();
    added.set_incarnation(one.incarnation);
    added.set_kept(one.kept == FormerIncarnation::Kept::kLogged
                       ? v1::FormerIncarnation::LOGGED
                       : v1::FormerIncarnation::SYNCED);
  }
}

}  // namespace

struct CoordinatorLink::Rpc {
  ClientExecutor executor{/*threads=*/1};  // of watches

  // Written before threads start, but for `current`.
  std::deque<ControlChannel> channels;
  std::atomic<size_t> current{0};  // relaxed: any of them will do

  Mutex mu;
  grpc::ClientContext* watch ABSL_GUARDED_BY(mu) = nullptr;  // under way
  size_t watched ABSL_GUARDED_BY(mu) = 0;  // the coordinator it is to, or none

  // Hands every newer state to the link until the stream ends.
  absl::Status Follow(CoordinatorLink& link,
                      const std::shared_ptr<grpc::Channel>& from,
                      size_t coordinator, grpc::ClientContext& context);

  void Reconnect() {
    for (ControlChannel& one : channels) {
      grpc::experimental::ChannelResetConnectionBackoff(one.Get().get());
    }
  }

  // Ends the watch under way; another follows.
  void EndWatch() {
    MutexLock lock(mu);
    if (watch != nullptr) watch->TryCancel();
  }

  // Ends a watch of another coordinator than the one that leads now: a paused
  // or cut-off one says nothing, and says so to nobody.
  void EndWatchUnlessOf(size_t coordinator) {
    MutexLock lock(mu);
    if (watch != nullptr && watched != coordinator) watch->TryCancel();
  }
};

CoordinatorLink::CoordinatorLink(Options options, const Clock& clock)
    : options_(std::move(options)),
      clock_(clock),
      rpc_(std::make_unique<Rpc>()),
      last_state_(options_.last_state) {
  for (const std::string& address : options_.coordinators) {
    rpc_->channels.emplace_back(address, options_.tls);
  }
  registration_.cluster_id = options_.cluster_id;
  registration_.server_id = options_.server_id;
}

CoordinatorLink::~CoordinatorLink() { Stop(/*leaving=*/false); }

size_t CoordinatorLink::ThisCoordinator() const {
  return rpc_->current.load(std::memory_order_relaxed);
}

void CoordinatorLink::NextCoordinator(size_t coordinator) {
  const size_t next = (coordinator + 1) % rpc_->channels.size();
  rpc_->current.compare_exchange_strong(coordinator, next,
                                        std::memory_order_relaxed);
}

absl::StatusOr<CoordinatorLink::Registration> CoordinatorLink::Register(
    absl::Duration timeout) {
  Deadline deadline(clock_, timeout);
  Reminder reminder(clock_);
  bool awaits_recovery = false;
  for (;;) {
    v1::RegisterServerRequest request;
    request.set_cluster_id(registration_.cluster_id);
    request.set_server_id(registration_.server_id);
    request.set_incarnation(options_.incarnation);
    request.set_address(options_.address);
    request.set_metrics_address(options_.metrics_address);
    request.set_name(options_.name);
    request.set_zone(options_.zone);
    request.set_host_id(options_.host_id);
    request.set_restored(options_.restored);
    request.set_capacity_bytes(options_.capacity_bytes);
    request.set_build(kBuild);
    const Damage damage = options_.damage();
    for (const uint32_t shard : damage.shards) {
      request.add_damaged_shards(shard);
    }
    request.set_damage(Printable(damage.cause, kDamageTextBytes));
    request.set_continues(options_.continues);
    ReportFormerIncarnations(options_.former_incarnations, request);
    absl::Duration attempt_time = absl::Seconds(2);
    if (const auto last = LastState()) {
      ReportState(*last, *request.mutable_last_state());
      attempt_time +=
          FailureSlack(last->failure_detection().failure_timeout_ms());
    }
    const size_t coordinator = ThisCoordinator();
    ControlChannel& channel = rpc_->channels[coordinator];
    absl::Status status = CheckClusterRelease(
        rpc_->executor, channel.Get(), request.server_id(), attempt_time);
    ReportHostDate(host_, *request.mutable_date());
    const absl::Duration sent_at = clock_.Now();
    v1::RegisterServerReply reply;
    if (status.ok()) {
      grpc::ClientContext context;
      context.set_deadline(GrpcDeadline(attempt_time));
      status = FromGrpc(v1::Coordinator::NewStub(channel.Get())
                            ->RegisterServer(&context, request, &reply));
    }
    status = channel.Report(status);
    if (status.ok()) {
      FollowDate(reply.date(), sent_at);
      const MutexLock lock(mu_);
      registration_ = {reply.cluster_id(), reply.cluster_incarnation(),
                       reply.server_id()};
      if (reply.heartbeat_ms() > 0) {
        heartbeat_ = absl::Milliseconds(reply.heartbeat_ms());
      }
      return registration_;
    }
    if (absl::IsUnimplemented(status)) {
      return absl::FailedPreconditionError(absl::StrCat(
          options_.coordinators[coordinator],
          " answers, but is no coordinator; --coordinator takes the address "
          "that paramo-coordinator serves at"));
    }
    if (absl::IsAborted(status)) {
      if (!std::exchange(awaits_recovery, true)) {
        LogError("waiting to register: %s", status.message());
      }
      deadline = Deadline(clock_, timeout);
    }
    if (!IsPassing(status)) return Annotate(status, "registering");
    if (deadline.passed() && absl::IsAlreadyExists(status)) {
      return Annotate(status, "registering");
    }
    if (deadline.passed()) {
      return absl::UnavailableError(absl::StrCat(
          "registering with the coordinator at ",
          absl::StrJoin(options_.coordinators, ","), ": ", ToString(status),
          " (is paramo-coordinator running, and is --coordinator right?)"));
    }
    if (!absl::IsAborted(status) && reminder.TakeDue()) {
      LogRegistrationWait(options_.coordinators, status, deadline.left());
    }
    if (!absl::IsAborted(status)) NextCoordinator(coordinator);
    if (!WaitUnlessStopping(absl::Milliseconds(100)) ||
        (options_.cancelled && options_.cancelled())) {
      return absl::CancelledError("stopping");
    }
  }
}

void CoordinatorLink::BeatNow() {
  MutexLock lock(mu_);
  beat_now_ = true;
  wake_.NotifyAll();
}

void CoordinatorLink::AnnounceStop() {
  stop_announced_.store(true, std::memory_order_relaxed);
  BeatNow();
}

absl::Duration CoordinatorLink::LostFor() {
  MutexLock lock(mu_);
  return std::max(clock_.Now() - lost_at_, absl::ZeroDuration());
}

void CoordinatorLink::Start(OnState on_state, FillBeat fill_beat,
                            OnClosed on_closed) {
  on_closed_ = std::move(on_closed);
  on_state_ = std::move(on_state);
  fill_beat_ = std::move(fill_beat);
  beating_ = std::thread([this] { Beat(); });
  watching_ = std::thread([this] { Watch(); });
}

void CoordinatorLink::Stop(bool leaving) {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  {
    MutexLock lock(rpc_->mu);
    if (rpc_->watch != nullptr) rpc_->watch->TryCancel();
  }
  if (watching_.joinable()) watching_.join();
  if (beating_.joinable()) {
    beating_.join();
    if (leaving) {
      absl::Status goodbye =
          SendHeartbeat(ThisCoordinator(), /*leaving=*/true).status();
      if (!goodbye.ok()) {
        LogInfo("the coordinator did not hear our goodbye: %s",
                ToString(goodbye));
      }
    }
  }
}

// False when it is time to stop. Returns early for a beat that cannot wait.
bool CoordinatorLink::WaitUnlessStopping(absl::Duration time) {
  MutexLock lock(mu_);
  if (!stopping_ && !beat_now_) wake_.WaitFor(mu_, time);
  beat_now_ = false;
  return !stopping_;
}

absl::StatusOr<uint64_t> CoordinatorLink::SendHeartbeat(size_t coordinator,
                                                        bool leaving) {
  v1::HeartbeatRequest request;
  request.set_server_id(registration_.server_id);
  request.set_incarnation(options_.incarnation);
  request.set_leaving(leaving);
  request.set_stopping(stop_announced_.load(std::memory_order_relaxed));
  request.set_closed_sessions_cursor(closed_cursor_);
  fill_beat_(request);
  absl::Duration timeout =
      rpc_->channels.size() == 1 ? kBeatTime : kBeatTimeOfSeveral;
  if (const auto last = LastState()) {
    const StateStamp seen = StampOf(*last);
    request.set_seen_version(seen.version);
    request.set_seen_run(seen.run);
    ReportDamage(options_.damage(), *last, request);
    timeout = std::max(
        timeout,
        absl::Milliseconds(last->failure_detection().failure_timeout_ms()) / 2);
  }
  ReportHostDate(host_, *request.mutable_date());
  const absl::Duration sent_at = clock_.Now();
  v1::HeartbeatReply reply;
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(timeout));
  ControlChannel& channel = rpc_->channels[coordinator];
  PARAMO_RETURN_IF_ERROR(
      channel.Report(FromGrpc(v1::Coordinator::NewStub(channel.Get())
                                  ->Heartbeat(&context, request, &reply))));
  if (!reply.closed_sessions().empty()) {
    closed_cursor_ = reply.closed_sessions_cursor();
    if (on_closed_) on_closed_(SpanOf(reply.closed_sessions()));
  }
  if (options_.on_confirmed) options_.on_confirmed(reply.version(), sent_at);
  FollowDate(reply.date(), sent_at);
  if (request.has_positions()) IsFaultPointHeld("server.positions.reported");
  return reply.version();
}

void CoordinatorLink::FollowDate(const v1::ClusterDate& date,
                                 absl::Duration asked_at) {
  if (options_.calendar == nullptr) return;
  const Date told = {absl::FromUnixMillis(date.unix_ms()), date.has_majority()};
  options_.calendar->Set(told, clock_.Now() - asked_at);
}

// A coordinator may restart with another interval. While none responds, the
// next one is tried soon.
absl::Duration CoordinatorLink::BeatInterval() {
  const auto last = LastState();
  const uint32_t told_ms =
      last == nullptr ? 0 : last->failure_detection().heartbeat_interval_ms();
  if (told_ms > 0 && applied_version_.load(std::memory_order_relaxed) > 0) {
    heartbeat_ = absl::Milliseconds(told_ms);
  }
  return lost_.load(std::memory_order_relaxed)
             ? std::min(heartbeat_, absl::Milliseconds(100))
             : heartbeat_;
}

void CoordinatorLink::Beat() {
  int failures = 0;
  WatchTimeout watch_timeout;
  absl::Status refusal;  // of the last registration; logged once
  while (WaitUnlessStopping(BeatInterval())) {
    const size_t coordinator = ThisCoordinator();
    const absl::StatusOr<uint64_t> newest =
        SendHeartbeat(coordinator, /*leaving=*/false);
    const absl::Status& status = newest.status();
    {
      MutexLock lock(mu_);
      lost_at_ = status.ok() ? absl::InfiniteDuration()
                             : std::min(lost_at_, clock_.Now());
    }
    const bool refused = refused_.exchange(false, std::memory_order_relaxed);
    if (status.ok() && !refused) {
      const uint64_t seen = applied_version_.load(std::memory_order_relaxed);
      const auto last = LastState();  // of an earlier run while `seen` is 0
      const bool is_applying = seen > 0 && last && last->version() > seen;
      const absl::Duration slack = FailureSlack(
          last ? last->failure_detection().failure_timeout_ms() : 0);
      if (watch_timeout.Observe(clock_.Now(), seen,
                                seen < *newest && !is_applying, slack)) {
        LogWarning("the watch of the cluster state says nothing; again");
        rpc_->EndWatch();
      }
      if (lost_.exchange(false, std::memory_order_relaxed)) {
        LogInfo("the coordinator answers again");
      }
      rpc_->EndWatchUnlessOf(coordinator);
    } else if (status.ok() || absl::IsNotFound(status)) {
      if (refusal.ok()) {
        LogWarning("the coordinator does not know this server; registering");
      }
      auto registered = Register(absl::Seconds(5));
      if (!registered.ok() && registered.status() != refusal) {
        LogError("%s", ToString(registered.status()));
      }
      refusal = registered.status();
    } else {
      if (!lost_.exchange(true, std::memory_order_relaxed)) {
        LogWarning("heartbeat: %s", ToString(status));
        rpc_->EndWatch();  // it may say nothing for ever
      }
      if (++failures % kBeatsPerReconnect == 0) rpc_->Reconnect();
      NextCoordinator(coordinator);
    }
  }
}

void CoordinatorLink::Watch() {
  for (size_t turn = 0;; ++turn) {
    absl::Status status;
    if (lost_.load(std::memory_order_relaxed) && !peers_.empty()) {
      status = WatchPeer(std::string(peers_[turn % peers_.size()]));
    } else {
      const size_t coordinator = ThisCoordinator();
      status = WatchCoordinator(coordinator);
      NextCoordinator(coordinator);
    }
    {
      MutexLock lock(mu_);
      if (stopping_) return;
    }
    LogDebug("watch of the cluster state ended: %s", ToString(status));
    MutexLock lock(mu_);
    if (!stopping_) wake_.WaitFor(mu_, absl::Milliseconds(100));
    if (stopping_) return;
  }
}

absl::Status CoordinatorLink::WatchCoordinator(size_t coordinator) {
  grpc::ClientContext context;
  return rpc_->Follow(*this, rpc_->channels[coordinator].Get(), coordinator,
                      context);
}

// Every server hands on the state it has, to whoever asks.
absl::Status CoordinatorLink::WatchPeer(const std::string& address) {
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(kPeerWatchTime));
  return rpc_->Follow(*this, MakeControlChannel(address, options_.tls),
                      kNoCoordinator, context);
}

absl::Status CoordinatorLink::Rpc::Follow(
    CoordinatorLink& link, const std::shared_ptr<grpc::Channel>& from,
    size_t coordinator, grpc::ClientContext& context) {
  {
    MutexLock lock(mu);
    watch = &context;
    watched = coordinator;
  }
  v1::WatchRequest request;
  {  // Stop may have come before the context was there to cancel.
    MutexLock lock(link.mu_);
    if (link.stopping_) context.TryCancel();
    request.set_cluster_id(link.registration_.cluster_id);
  }
  request.set_after_version(
      link.applied_version_.load(std::memory_order_relaxed));
  StateReader reader(executor, from, context, request);
  v1::ClusterState state;
  while (reader.Read(state)) link.Take(std::exchange(state, {}));
  absl::Status status = reader.Finish();
  MutexLock lock(mu);
  watch = nullptr;
  return status;
}

std::shared_ptr<const v1::ClusterState> CoordinatorLink::LastState() {
  MutexLock lock(mu_);
  return last_state_;
}

void CoordinatorLink::Take(v1::ClusterState state) {
  const uint64_t version = state.version();
  if (version <= applied_version_.load(std::memory_order_relaxed)) {
    return;  // never back
  }
  if (const auto last = LastState()) {
    const absl::Status successor = CheckSuccessor(state, *last);
    if (!successor.ok()) {
      LogError("refusing a stale cluster state: %s", successor.message());
      refused_.store(true, std::memory_order_relaxed);
      return;
    }
  }
  uint32_t self = 0;
  {  // The heartbeat thread may be registering again.
    const MutexLock lock(mu_);
    self = registration_.server_id;
  }
  peers_.clear();
  for (const v1::Server& server : state.servers()) {
    if (server.status() == v1::SERVER_STATUS_UP && server.id() != self) {
      peers_.push_back(server.address());
    }
  }
  auto accepted = std::make_shared<const v1::ClusterState>(std::move(state));
  {
    MutexLock lock(mu_);
    last_state_ = accepted;
  }
  on_state_(std::move(accepted));
  applied_version_.store(version, std::memory_order_relaxed);
}

}  // namespace paramo
