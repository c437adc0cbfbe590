#include "server/service/requests/data_service.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/build.h"
#include "common/base/limits.h"
#include "common/base/release.h"
#include "common/wire/reply.h"
#include "server/service/quotas/quota_pacer.h"
#include "server/service/requests/plan.h"
#include "server/service/requests/section_access.h"
#include "server/service/storage/memory_governor.h"
#include "server/shard/refusal.h"

namespace paramo {
namespace {

// What is kept for the next requests when one is done, of its sections (some
// 1.2 KB each) and again of its keys: larger ones have more to do than to ask
// for memory.
constexpr size_t kKeptRequests = 32;
constexpr size_t kKeptBytesMax = size_t{256} << 10;  // of each
// A request may wait for long, so it takes nothing that is out of proportion to
// its own bytes, for which it is admitted.
constexpr size_t kKeptPerByte = 16;

}  // namespace

DataService::DataService(const Clock& clock, Budget& held, Budget& replies,
                         MetricsRegistry& metrics, ShardCounters& counters,
                         Helpers* helpers)
    : clock_(clock),
      held_(held),
      replies_(replies),
      counters_(counters),
      helpers_(helpers),
      requests_(metrics.AddCounter("paramo_requests_total",
                                   "Data requests received")),
      received_bytes_(metrics.AddCounter("paramo_received_bytes_total",
                                         "Bytes of data requests")),
      sent_bytes_(metrics.AddCounter("paramo_sent_bytes_total",
                                     "Bytes of data replies")),
      fallback_(
          metrics.AddCounter("paramo_requests_not_canonical_total",
                             "Requests, other than hellos, that needed the "
                             "generated parser")),
      in_flight_(metrics.AddGauge("paramo_requests_in_flight",
                                  "Data requests being worked on")),
      latency_(metrics.AddHistogram("paramo_request_seconds",
                                    "From request read to reply handed over",
                                    1e-9)),
      kept_requests_(kKeptRequests, kKeptBytesMax),
      kept_data_(kKeptRequests, kKeptBytesMax),
      denials_(metrics) {}

void DataService::SetIdentity(const ServerIdentity& identity) {
  MutexLock lock(mu_);
  routing_.identity = identity;
}

void DataService::OfferShm(std::string directory, uint64_t token) {
  shm_directory_ = std::move(directory);
  shm_token_ = token;
}

void DataService::SetView(std::shared_ptr<const ClusterView> view,
                          std::vector<Shard*> shards) {
  auto shared = std::make_shared<const std::vector<Shard*>>(std::move(shards));
  if (const auto before = this->view(); health_ != nullptr && before) {
    health_->NoteView(*before, *view);
  }
  MutexLock lock(mu_);
  routing_.view = std::move(view);
  routing_.shards = std::move(shared);
}

std::shared_ptr<const ClusterView> DataService::view() const {
  MutexLock lock(mu_);
  return routing_.view;
}

DataService::Routing DataService::CurrentRouting() const {
  MutexLock lock(mu_);
  return routing_;
}

absl::Status DataService::StillStarting() const {
  return absl::UnavailableError(startup_ != nullptr
                                    ? startup_->Refusal()
                                    : "the server is starting; try again");
}

size_t DataService::in_flight() const {
  return static_cast<size_t>(std::max<int64_t>(0, in_flight_.Value()));
}

void DataService::Handle(std::unique_ptr<IncomingCall> call) {
  Routing routing = CurrentRouting();
  Rope rope = call->TakeRequest();
  requests_.Add();
  received_bytes_.Add(rope.size());
  uint64_t id = wire::PeekId(rope);

  std::shared_ptr<ServedRequest> served =
      kept_requests_.Take(kKeptPerByte * rope.size());
  wire::RequestView& request = served->view;  // of an earlier one, until parsed
  auto parsed = wire::ParseRequest(std::move(rope), std::move(request));
  if (!parsed.ok()) {
    return RefuseAll(*call, id, routing.version(),
                     absl::IsResourceExhausted(parsed.status())
                         ? wire::Reason::kTooLarge
                         : wire::Reason::kMalformed,
                     parsed.status());
  }
  request = *std::move(parsed);
  const bool stream = call->method() == DataMethod::kStream ||
                      call->method() == DataMethod::kReplicate;
  if (stream && call->first()) {
    return AnswerHello(*call, request, routing);
  }
  if (!request.canonical) fallback_.Add();
  wire::Reason reason = wire::Reason::kNone;
  absl::Status status = CheckRequest(*call, request, routing, reason);
  if (status.ok()) {
    served->directory.Read(request, routing.view);
    status = denials_.Record(
        call->identity(), request.push.empty() ? "Pull" : "Push",
        CheckSectionAccess(call->identity(), request, served->directory,
                           *routing.view));
    if (absl::IsNotFound(status)) reason = wire::Reason::kUnknownTable;
  }
  if (!status.ok()) {
    if (health_ != nullptr) health_->NoteRefusal(request, status, reason);
    return RefuseAll(*call, request.id, routing.version(), reason, status);
  }
  served->call = std::move(call);
  const size_t answer = PulledBytes(request, served->directory);
  if (routing.view->quotas != nullptr && AwaitsQuota(served, routing, answer)) {
    return;
  }
  AdmitAndRun(std::move(served), routing, answer);
}

// A quota's refusal is not counted as overload, and does not reach health_,
// because the server itself is well.
bool DataService::AwaitsQuota(const std::shared_ptr<ServedRequest>& served,
                              const Routing& routing, size_t answer) {
  if (quota_pacer_ == nullptr) return false;
  auto turn =
      quota_pacer_->TakeTurn(*routing.view->quotas, served->call->identity(), served->view, answer);
  if (!turn.has_value()) return false;
  quota_pacer_->Await(
      *std::move(turn), [this, served, answer](const absl::Status& refusal) {
        const Routing now = CurrentRouting();
        if (refusal.ok()) return AdmitAndRun(served, now, answer);
        SendRefusal(*served->call, served->view.id, now.version(),
                    wire::Reason::kOverloaded, refusal);
      });
  return true;
}

void DataService::AdmitAndRun(std::shared_ptr<ServedRequest> served,
                              const Routing& routing, size_t answer) {
  const wire::RequestView& request = served->view;
  std::shared_ptr<RequestData> data =
      kept_data_.Take(kKeptPerByte * request.rope.size());
  wire::Reason reason = wire::Reason::kNone;
  const absl::Status status =
      Admit(request, answer, *data, served->reply_charge, reason);
  if (!status.ok()) {
    if (health_ != nullptr) health_->NoteRefusal(request, status, reason);
    return RefuseAll(*served->call, request.id, routing.version(), reason,
                     status);
  }
  const size_t bytes = request.rope.size();
  if (pacer_ == nullptr || request.push.empty() || pacer_->TryAdmit(bytes)) {
    return Dispatch(std::move(served), routing, std::move(data));
  }
  const SessionId session = request.push.front().header.session;
  auto resume = [this, served = std::move(served), routing,
                 data = std::move(data), since = clock_.Now()]() mutable {
    Dispatch(std::move(served), routing, std::move(data), clock_.Now() - since);
  };
  pacer_->Delay(bytes, [this, session, resume = std::move(resume)]() mutable {
    paced_.Run(session, std::move(resume));
  });
}

// A client and a server that do not belong together part here.
void DataService::AnswerHello(IncomingCall& call,
                              const wire::RequestView& request,
                              const Routing& routing) {
  const ServerIdentity& me = routing.identity;
  wire::Reason reason = wire::Reason::kNone;
  absl::Status status;
  if (!request.hello.has_value()) {
    reason = wire::Reason::kMalformed;
    status = absl::InvalidArgumentError(
        "the first message of a stream must carry a Hello");
  } else if (request.hello->protocol_min > wire::kProtocolVersion ||
             request.hello->protocol_max < wire::kProtocolVersion) {
    reason = wire::Reason::kProtocolVersion;
    status = absl::FailedPreconditionError(
        absl::StrCat("the client speaks protocol ", request.hello->protocol_min,
                     " to ", request.hello->protocol_max, ", this server ",
                     wire::kProtocolVersion, ": upgrade the older of the two"));
  } else if (absl::Status release =
                 CheckRelease("this process", request.hello->build);
             !release.ok()) {
    reason = wire::Reason::kProtocolVersion;
    status = std::move(release);
  } else if (me.cluster_id == 0) {
    reason = wire::Reason::kShuttingDown;
    status = StillStarting();
  } else if ((request.hello->cluster_id != 0 &&
              request.hello->cluster_id != me.cluster_id) ||
             (request.hello->cluster_incarnation != 0 &&
              request.hello->cluster_incarnation != me.cluster_incarnation)) {
    reason = wire::Reason::kWrongCluster;
    status = absl::FailedPreconditionError(
        "this server belongs to another cluster: check the address");
  }
  if (!status.ok()) {
    counters_.CountRefusal(reason);
    return call.Fail(status);
  }
  wire::Hello hello;
  hello.cluster_id = me.cluster_id;
  hello.cluster_incarnation = me.cluster_incarnation;
  hello.server_id = me.server_id;
  hello.server_incarnation = me.incarnation;
  hello.build = kBuild;
  hello.shm_directory = shm_directory_;
  hello.shm_token = shm_token_;
  call.Reply(wire::WriteReply(request.id, 0, wire::Reason::kNone,
                              routing.version(), "", &hello));
}

absl::Status DataService::CheckRequest(const IncomingCall& call,
                                       const wire::RequestView& request,
                                       const Routing& routing,
                                       wire::Reason& reason) const {
  if (request.cluster != 0 && request.cluster != routing.identity.cluster_id) {
    reason = wire::Reason::kWrongCluster;
    return absl::FailedPreconditionError(
        "the request names another cluster: check the address");
  }
  if (call.method() == DataMethod::kPush && !request.pull.empty()) {
    reason = wire::Reason::kUnsupported;
    return absl::InvalidArgumentError(
        "Push takes no pull sections; PushPull "
        "takes both");
  }
  if (call.method() == DataMethod::kPull && !request.push.empty()) {
    reason = wire::Reason::kUnsupported;
    return absl::InvalidArgumentError(
        "Pull takes no push sections; PushPull "
        "takes both");
  }
  if (call.timeout() <= absl::ZeroDuration()) {
    reason = wire::Reason::kDeadline;
    return absl::DeadlineExceededError(
        "the deadline had passed on arrival; nothing was done");
  }
  // A client whose shard has no primary asks for the progress with an empty
  // request.
  const bool asks = request.push.empty() && request.pull.empty();
  if (routing.view == nullptr ||
      (asks && startup_ != nullptr && !startup_->Text().empty())) {
    reason = wire::Reason::kShuttingDown;
    return StillStarting();
  }
  return absl::OkStatus();
}

// Bounds what the request holds and what its answer takes.
absl::Status DataService::Admit(const wire::RequestView& request, size_t answer,
                                RequestData& data, BudgetCharge& reply_charge,
                                wire::Reason& reason) {
  if (answer > kMessageBytesMax - (size_t{1} << 20)) {
    reason = wire::Reason::kTooLarge;
    return absl::ResourceExhaustedError(absl::StrCat(
        "the rows pulled take ", answer, " bytes; one reply holds ",
        kMessageBytesMax - (size_t{1} << 20), ": pull fewer at a time"));
  }
  reason = wire::Reason::kOverloaded;
  if (queue_age_.IsTooOld(clock_.Now())) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "requests have waited for more than ", kQueueAgeMaxMs,
        " ms for their shards; try again in ", kRetryAfterMs, " ms"));
  }
  const auto refuse = [&](const char* what, const char* flag, size_t bytes,
                          const Budget& budget) {
    if (bytes > budget.bytes_max()) {
      reason = wire::Reason::kTooLarge;
      return absl::ResourceExhaustedError(absl::StrCat(
          "the request needs ", bytes, " bytes, but ", flag, " is ",
          budget.bytes_max(), "; send fewer keys at a time, or raise it"));
    }
    return absl::ResourceExhaustedError(
        absl::StrCat("the server holds ", budget.held(), " bytes of ", what,
                     ", of ", budget.bytes_max(), " (", flag,
                     "); try again in ", kRetryAfterMs, " ms"));
  };
  const size_t pinned = request.rope.pinned_bytes();
  if (!held_.TryCharge(pinned, data.charge)) {
    return refuse("requests", "--held-bytes", pinned, held_);
  }
  if (!replies_.TryCharge(answer, reply_charge)) {
    return refuse("replies", "--reply-bytes", answer, replies_);
  }
  if (memory_ != nullptr && !memory_->Admit(request.rope.size() + answer)) {
    return absl::ResourceExhaustedError(
        absl::StrCat("the server is close to its --memory-limit; try again in ",
                     kRetryAfterMs, " ms"));
  }
  return absl::OkStatus();
}

void DataService::Dispatch(std::shared_ptr<ServedRequest> served,
                           const Routing& routing,
                           std::shared_ptr<RequestData> data,
                           absl::Duration paced) {
  wire::RequestView& request = served->view;
  size_t push_keys = 0;
  size_t pull_keys = 0;
  for (const auto& section : request.push) push_keys += section.keys.size / 8;
  for (const auto& section : request.pull) pull_keys += section.keys.size / 8;
  data->keys.resize(push_keys + pull_keys);
  data->rows.resize(push_keys);
  data->frames.resize(request.push.size());
  data->rope = std::move(request.rope);

  absl::Duration now = clock_.Now();
  uint32_t timeout_ms = request.deadline_ms == 0
                            ? kDeadlineDefaultMs
                            : std::min(request.deadline_ms, kDeadlineMaxMs);
  absl::Duration timeout =
      std::min(absl::Milliseconds(timeout_ms) - paced, served->call->timeout());

  served->state_version = routing.version();
  served->started = now;
  served->health = health_;
  served->received_bytes = data->rope.size();
  in_flight_.Add(1);
  const int work = request.push.empty() && request.pull.empty() ? 0 : 1;
  progress_.fetch_add(work, std::memory_order_relaxed);
  served->may_begin = [this](const ServedRequest& begun, SectionTask& section) {
    return MayBegin(begun, section);
  };
  served->on_done = [this, work](const ServedRequest& done,
                                 size_t reply_bytes) {
    in_flight_.Add(-1);
    progress_.fetch_add(work, std::memory_order_relaxed);
    sent_bytes_.Add(reply_bytes);
    latency_.Record(static_cast<uint64_t>(
        absl::ToInt64Nanoseconds(clock_.Now() - done.started)));
  };
  PlanSections({*routing.view, *routing.shards, counters_,
                routing.identity.server_id, now + timeout},
               data, *served);
  data.reset();  // the tasks hold it now; parked pulls let go of it
  served->Run(std::move(served), helpers_);
}

// Nobody waits for an answer any more when the deadline has passed in the
// queue.
bool DataService::MayBegin(const ServedRequest& served, SectionTask& section) {
  const absl::Duration now = clock_.Now();
  queue_age_.Note(now - served.started, now);
  if (now < section.deadline) return true;
  WriteRefusal(absl::DeadlineExceededError(
                   "the deadline passed before the shard could begin"),
               wire::Reason::kDeadline, counters_, section.reply);
  return false;
}

void DataService::RefuseAll(IncomingCall& call, uint64_t id, uint64_t version,
                            wire::Reason reason, const absl::Status& status) {
  counters_.CountRefusal(reason);
  SendRefusal(call, id, version, reason, status);
}

void DataService::SendRefusal(IncomingCall& call, uint64_t id, uint64_t version,
                              wire::Reason reason, const absl::Status& status) {
  // Whoever means another cluster has no business on this stream.
  bool answerable = call.method() == DataMethod::kStream && id != 0 &&
                    reason != wire::Reason::kWrongCluster;
  if (!answerable) return call.Fail(status);
  Message message = wire::WriteReply(
      id, static_cast<uint32_t>(status.code()), reason, version,
      std::string(status.message().data(), status.message().size()), nullptr);
  sent_bytes_.Add(MessageBytes(message));
  call.Reply(std::move(message));
}

}  // namespace paramo
