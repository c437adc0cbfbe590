#include "client/collective/rendezvous_internal.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/build.h"
#include "common/base/random.h"
#include "common/clock/deadline.h"
#include "common/hash/hash128.h"

namespace paramo::collective {
namespace {

using Request = v1::PollGroupRequest;

constexpr absl::Duration kPollActive = absl::Milliseconds(100);
constexpr absl::Duration kPollWaiting = absl::Milliseconds(20);
// Longer than Control's attempt at one address, so that a poll gets past a
// stopped coordinator.
constexpr absl::Duration kPollTimeoutMax = absl::Seconds(4);
constexpr absl::Duration kPollTimeout = absl::Seconds(1);
constexpr absl::Duration kLogInterval = absl::Seconds(10);
constexpr absl::Duration kPauseMax = absl::Seconds(10);
constexpr size_t kSignatureBytesMax = 256 << 10;  // see rendezvous.proto

Request FirstRequest(const GroupOptions& options, const std::string& address) {
  Request request;
  v1::GroupSpec& spec = *request.mutable_spec();
  spec.set_name(options.name);
  spec.set_size(options.size);
  spec.set_min_size(options.min_size);
  spec.set_max_size(options.max_size == 0 ? options.size : options.max_size);
  spec.set_lease_ms(std::max<int64_t>(0, options.lease.count()));
  if (options.lease.count() == 0) {
    spec.set_lease_is_default(true);
    // The coordinator replaces this value with its own default.
    spec.set_lease_ms(options.joins_snapshots ? 4500 : 3000);
  }
  spec.set_joins_snapshots(options.joins_snapshots);
  request.mutable_member()->set_id(MakeRandomId());
  request.mutable_member()->set_address(address);
  request.mutable_member()->set_build(kBuild);
  request.mutable_member()->set_doubles(true);
  request.set_order(options.rank.value_or(UINT32_MAX));
  request.set_step(options.step);
  request.set_takes_over(options.takes_over);
  request.set_resumes(options.resumes);
  if (const std::string& text = options.signature; !text.empty()) {
    request.set_signature_hash(HashBytes64(text.data(), text.size()) | 1);
  }
  return request;
}

client::Answer<v1::PollGroupReply> Poll(client::Control& control,
                                        Request request,
                                        const std::string& signature,
                                        absl::Duration timeout) {
  Request brief = request;
  brief.mutable_generation()->clear_peers();
  auto response = control.PollGroup(brief, timeout);
  if (!response.ok() || !(*response)->needs_peers()) return response;
  request.set_signature(signature.substr(0, kSignatureBytesMax));
  return control.PollGroup(request, timeout);
}

}  // namespace

Rendezvous::Rendezvous(const client::Control& cluster,
                       const GroupOptions& options, const std::string& address,
                       const Clock& clock)
    : options_(options),
      clock_(clock),
      control_(cluster.addresses(), cluster.tls(), clock),
      request_(FirstRequest(options, address)),
      thread_([this] { Run(); }) {}

Rendezvous::~Rendezvous() {
  {
    MutexLock lock(mu_);
    request_.set_state(Request::LEAVING);
    changed_.NotifyAll();
  }
  thread_.join();
}

absl::StatusOr<Assignment> Rendezvous::AwaitGeneration(uint64_t step) {
  const absl::Duration start = clock_.Now();
  absl::Duration log_at = kLogInterval;
  while (!options_.interrupted || !options_.interrupted()) {
    std::string obstacle;
    {
      MutexLock lock(mu_);
      if (!refusal_.ok()) return refusal_;
      if (request_.generation().token() != taken_token_)
        return TakeAssignment();
      request_.set_step(step);
      if (request_.state() != Request::WAITING) changed_.NotifyAll();
      request_.set_state(Request::WAITING);
      changed_.WaitFor(mu_, link::kCheckInterval);
      obstacle = absl::StrCat("group ", options_.name, ": ", obstacle_);
    }
    const absl::Duration waited = clock_.Now() - start;
    if (waited >= absl::FromChrono(options_.timeout)) {
      return absl::DeadlineExceededError("timed out waiting for " + obstacle);
    }
    if (waited < log_at) continue;
    log_at = waited + kLogInterval;
    if (options_.log) options_.log("waiting for " + obstacle);
  }
  return absl::CancelledError("interrupted");
}

absl::StatusOr<Assignment> Rendezvous::TakeAssignment() {
  const v1::Generation& generation = request_.generation();
  taken_token_ = generation.token();
  ended_.clear();
  Topology topology = {generation.token(), UINT32_MAX, {}};
  for (const v1::GroupPeer& peer : generation.peers()) {
    if (peer.id() == request_.member().id())
      topology.rank = topology.addresses.size();
    topology.addresses.push_back(peer.address());
  }
  if (std::max(topology.rank, generation.source()) >=
      topology.addresses.size()) {
    return absl::InternalError("the coordinator sent an invalid generation");
  }
  return Assignment{std::move(topology), generation.number(), generation.step(),
                    generation.source(), generation.incarnation()};
}

absl::Status Rendezvous::status() const {
  MutexLock lock(mu_);
  return ended_.empty() ? absl::OkStatus() : absl::AbortedError(ended_);
}

void Rendezvous::End(const std::string& cause) {
  MutexLock lock(mu_);
  if (ended_.empty()) ended_ = cause;
  request_.set_aborted(taken_token_);
}

bool Rendezvous::snapshot_pending() const {
  MutexLock lock(mu_);
  return snapshot_ != 0 && snapshot_ != awaited_snapshot_;
}

void Rendezvous::AwaitSnapshot(uint64_t step) {
  const Deadline deadline(clock_, kPauseMax);
  MutexLock lock(mu_);
  awaited_snapshot_ = snapshot_;
  request_.set_step(step);
  request_.set_paused_for(snapshot_);
  changed_.NotifyAll();
  while (snapshot_ != 0 && snapshot_ == awaited_snapshot_ &&
         deadline.Wait(changed_, mu_)) {
  }
  request_.clear_paused_for();
  changed_.NotifyAll();
}

// While the coordinator is unreachable the generation simply goes on.
void Rendezvous::Run() {
  const absl::Duration timeout =
      control_.addresses().size() > 1 ? kPollTimeoutMax : kPollTimeout;
  MutexLock lock(mu_);
  uint64_t lease_ms = request_.spec().lease_ms();
  while (true) {
    const Request sent = request_;
    mu_.Unlock();
    const auto response = Poll(control_, sent, options_.signature, timeout);
    mu_.Lock();
    if (sent.state() == Request::LEAVING) return;
    if (request_.state() == Request::LEAVING) continue;
    const absl::Status& status = response.status();
    if (status.ok()) {
      Apply(sent, **response);
      if ((*response)->lease_ms() != 0) lease_ms = (*response)->lease_ms();
    } else if (absl::IsInvalidArgument(status) ||
               absl::IsFailedPrecondition(status)) {
      refusal_ = status;
      ended_ = std::string(status.message());
      return;
    } else {
      obstacle_ = absl::StrCat("coordinator: ", status.message());
    }
    changed_.NotifyAll();
    const bool waiting = request_.state() == Request::WAITING || snapshot_ != 0;
    changed_.WaitFor(mu_, std::min(waiting ? kPollWaiting : kPollActive,
                                   absl::Milliseconds(lease_ms) / 10));
  }
}

void Rendezvous::Apply(const Request& sent,
                       const v1::PollGroupReply& response) {
  request_.set_registry(response.registry());
  snapshot_ = response.snapshot();
  if (sent.state() == Request::ACTIVE) {
    if (ended_.empty()) ended_ = response.problem();
  } else if (response.has_generation()) {
    *request_.mutable_generation() = response.generation();
    request_.set_state(Request::ACTIVE);
  } else {
    obstacle_ = response.problem();
    if (response.running() != 0) request_.set_awaits(response.running());
  }
}

}  // namespace paramo::collective
