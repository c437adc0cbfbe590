#include "common/base/log.h"
#include "common/base/status.h"
#include "common/federated/limits.h"
#include "server/federated/runner_internal.h"

namespace paramo::federated {
namespace {

constexpr size_t kQueuedBytesMax = size_t{256} << 20;
constexpr size_t kCallOverheadBytes = 16 << 10;
constexpr absl::Duration kTickPeriod = absl::Milliseconds(50);
constexpr absl::Duration kIdleTime = absl::Minutes(1);
constexpr absl::Duration kLoadRetryDelay = absl::Milliseconds(200);
// Time spent waiting for storage must not count against the sites' deadlines.
constexpr absl::Duration kTickMax = absl::Milliseconds(200);

absl::Status NoSuchFederation(const std::string& name) {
  return absl::NotFoundError("there is no federation " + name);
}

}  // namespace

absl::Status CheckHasTable(const Host& host, const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const auto id, host.FindTable(StateTableName(name)));
  return id != 0 ? absl::OkStatus() : NoSuchFederation(name);
}

Runner::Runner(Host& host, const Clock& clock, MetricsRegistry& metrics,
               std::string name)
    : host_(host),
      clock_(clock),
      metrics_(metrics),
      name_(std::move(name)),
      thread_([this] { Run(); }) {}

Runner::~Runner() {
  {
    const MutexLock lock(mu_);
    stopped_ = true;
    posted_.NotifyOne();
  }
  thread_.join();
}

absl::Status Runner::Post(PendingCall call) {
  call.bytes += kCallOverheadBytes;
  const MutexLock lock(mu_);
  if (stopped_ || held_bytes_ + call.bytes > kQueuedBytesMax) {
    return absl::UnavailableError("the aggregator is busy; try again");
  }
  held_bytes_ += call.bytes;
  call.arrived = last_post_ = clock_.Now();
  inbox_.push_back(std::move(call));
  posted_.NotifyOne();
  return absl::OkStatus();
}

bool Runner::stopped() const {
  const MutexLock lock(mu_);
  return stopped_;
}

// New requests run before the tick, which acts on them. Waiting ones run after
// it and see the result.
void Runner::Run() {
  std::list<PendingCall> fresh;
  std::list<PendingCall> waiting;
  absl::Duration ticked = clock_.Now();
  while (TakeCalls(fresh)) {
    DiscardIfStale();
    Serve(fresh);
    waiting.splice(waiting.end(), fresh);
    const absl::Duration now = clock_.Now();
    if (aggregator_) aggregator_->Tick(std::min(now - ticked, kTickMax));
    ticked = now;
    DiscardIfStale();
    Serve(waiting);
    if (auto report = aggregator_ ? aggregator_->TakeReport() : std::nullopt) {
      host_.Publish(*std::move(report));
    }
  }
  waiting.splice(waiting.end(), fresh);
  for (const PendingCall& call : waiting) {
    call.finish(absl::UnavailableError("the aggregator is stopping"));
  }
  aggregator_ = nullptr;
}

bool Runner::TakeCalls(std::list<PendingCall>& calls) {
  const MutexLock lock(mu_);
  if (inbox_.empty() && !stopped_) posted_.WaitFor(mu_, kTickPeriod);
  calls.splice(calls.end(), inbox_);
  stopped_ |= held_bytes_ == 0 && clock_.Now() - last_post_ > kIdleTime;
  return !stopped_;
}

void Runner::Serve(std::list<PendingCall>& calls) {
  calls.remove_if([this](PendingCall& call) {
    const Outcome outcome = Attempt(call);
    if (!outcome) return false;
    call.finish(*outcome);
    if (!outcome->ok()) DiscardIfStale();
    const MutexLock lock(mu_);
    held_bytes_ -= call.bytes;
    return true;
  });
}

Outcome Runner::Attempt(PendingCall& call) {
  if (call.cancelled()) return absl::CancelledError("cancelled");
  const bool creates = call.kind == PendingCall::Kind::kCreate;
  if (!aggregator_ && !creates) {
    PARAMO_RETURN_IF_ERROR(CheckHasTable(host_, name_));
  }
  // Loading also copies the spent budget to the record, which outlives Delete.
  absl::Status loaded = Load();
  if (call.kind == PendingCall::Kind::kDelete && !absl::IsUnavailable(loaded)) {
    aggregator_ = nullptr;
    return Aggregator::Delete(host_, name_);
  }
  if (!loaded.ok()) return loaded;
  if (!creates && !aggregator_->exists()) return NoSuchFederation(name_);
  return call.attempt(*aggregator_, clock_.Now() - call.arrived);
}

void Runner::DiscardIfStale() {
  if (!aggregator_) return;
  const absl::Status health = aggregator_->CheckHealth();
  if (health.ok()) return;
  LogInfo("unloading federation %s: %s", name_, health.message());
  aggregator_ = nullptr;
}

absl::Status Runner::Load() {
  if (aggregator_) return absl::OkStatus();
  if (clock_.Now() < next_load_at_) return load_error_;
  auto loaded = Aggregator::Load(host_, metrics_, name_);
  if (loaded.ok()) {
    aggregator_ = *std::move(loaded);
    return absl::OkStatus();
  }
  // The queued calls then fail at once instead of each waiting for a timeout.
  if (absl::IsUnavailable(loaded.status())) {
    next_load_at_ = clock_.Now() + kLoadRetryDelay;
  }
  return load_error_ = Annotate(loaded.status(), "federation " + name_);
}

}  // namespace paramo::federated
