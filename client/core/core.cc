// Core: making calls, and the state machine's lock, timer and effects.
// Connecting and connections: core_connect.cc. Closing: core_close.cc.
#include "client/core/core.h"

#include <algorithm>
#include <utility>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/str_cat.h"
#include "client/core/calls/errors.h"
#include "client/core/calls/part_form.h"
#include "client/core/calls/planned_keys.h"
#include "client/core/calls/wire_request.h"
#include "client/core/compression/error_feedback.h"
#include "client/core/compression/step_residuals.h"
#include "client/core/control/outage_wait.h"
#include "client/core/control/reach_reporter.h"
#include "client/core/job/ended_steps.h"
#include "client/core/lifetime/call_arrays.h"
#include "client/core/lifetime/caller.h"
#include "client/core/lifetime/client_log.h"
#include "common/base/fault_point.h"
#include "common/base/kept_push.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/health/shard_health.h"
#include "common/transport/client/data_client.h"
#include "common/wire/reply.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::client {
namespace {

// Requests above this, or whose replies are, take the bulk lane.
constexpr size_t kBulkBytes = size_t{64} << 10;

bool IsBulk(const Outgoing& out) {
  const Call& call = *out.call;
  return call.is_push && call.session != nullptr
             ? call.session->TakesBulkLane(out.bytes, kBulkBytes)
             : out.bytes > kBulkBytes;
}

Status BadPart(const TableHandle& handle, const std::string& message) {
  ErrorDetails details;
  details.message = message;
  details.table = handle.info.spec.name;
  details.applied = Applied::kNo;
  details.hint = HintFor(Code::kInvalidArgument, 0);
  return Status(Code::kInvalidArgument, std::move(details));
}

Status CheckTagShape(const TableHandle& handle, bool whole, size_t keys,
                     size_t tags) {
  if (whole) return BadPart(handle, "a tensor has no tags");
  if (tags == keys && keys <= UINT32_MAX) return Status();
  return BadPart(handle, absl::StrCat(tags, " tags for ", keys,
                                      " keys; give one per key"));
}

// Shapes of one part: `floats` are n x dim, or all elements of a tensor.
Status CheckShape(const TableHandle& handle, bool whole, size_t keys,
                  size_t floats, const char* what) {
  const uint32_t dim = handle.info.spec.dim;
  if (whole) {
    if (floats == handle.elements) return Status();
    return BadPart(
        handle, absl::StrCat(what, " has ", floats, " floats; the tensor has ",
                             handle.elements, " elements"));
  }
  if (keys >= (uint64_t{1} << 32)) {
    return BadPart(handle, absl::StrCat(keys,
                                        " keys in one call; the limit "
                                        "is 4,294,967,295: split it"));
  }
  if (floats == keys * dim) return Status();
  return BadPart(handle,
                 absl::StrCat(what, " has ", floats, " floats; ", keys,
                              " keys of dim ", dim, " need ", keys * dim));
}

// Takes the codec of that name; of none, the table's.
Status ChooseCodec(const std::string& name, Part& part) {
  const TableSpec& spec = part.handle->info.spec;
  auto codec = FindCodec(absl::string_view(name.empty() ? spec.codec : name));
  if (!codec.ok()) {
    return BadPart(*part.handle, std::string(codec.status().message()));
  }
  part.codec = *codec;
  return Status();
}

absl::StatusOr<wire::ReplyView> Parse(absl::StatusOr<Rope> reply) {
  if (!reply.ok()) return reply.status();
  auto view = wire::ParseReply(*std::move(reply));
  if (view.ok()) return view;
  return absl::DataLossError(absl::StrCat("the server's reply cannot be read: ",
                                          ToString(view.status())));
}

// Returns the likely cause of a long wait, to append to its line, or "".
std::string DescribeDownServers(View& view) {
  std::string text;
  view.ReadState([&](const v1::ClusterState& state) {
    const auto retired = std::ranges::count_if(state.servers(), IsRetired);
    const auto down =
        std::ranges::count_if(state.servers(), [](const v1::Server& server) {
          return server.status() == v1::SERVER_STATUS_DOWN && !server.drained();
        });
    if (down == 0) return;
    text = absl::StrCat("; ", down, " of ", state.servers_size() - retired,
                        " servers are down, which `paramo status` lists");
  });
  return text;
}

}  // namespace

// ---- Calls ------------------------------------------------------------------

Split Core::Route(const TableHandle& handle, std::span<const uint64_t> keys) {
  keys_routed_.fetch_add(keys.size(), std::memory_order_relaxed);
  return SplitKeys(handle.info.id, keys, shard_count_);
}

void Core::SplitPart(bool whole, const std::shared_ptr<const PlannedKeys>& plan,
                     Part& part) {
  const TableHandle& handle = *part.handle;
  part.version = handle.version->load(std::memory_order_relaxed);
  if (whole) {
    part.shared_split = handle.blocks;
  } else if (plan != nullptr && plan->handle == part.handle &&
             plan->keys.data() == part.keys.data() &&
             plan->keys.size() == part.keys.size()) {
    part.shared_split = {plan, &plan->split};
    part.keys_owner = plan;
  } else if (!RecentSplits::IsKept(part.keys.size())) {
    part.key_split = Route(handle, part.keys);
  } else if (part.is_pull) {
    part.shared_split = std::make_shared<Split>(Route(handle, part.keys));
    recent_splits_.NotePull(handle.info.id, part.keys, part.shared_split);
  } else {
    part.shared_split = recent_splits_.TakeForPush(handle.info.id, part.keys);
    if (part.shared_split == nullptr) part.key_split = Route(handle, part.keys);
  }
}

Status Core::AddPart(const PullPart& in, const std::string& codec, Call& call) {
  const TableHandle& handle = *in.handle;
  Status shape =
      in.tags ? CheckTagShape(handle, in.whole, in.keys.size(), in.rows.size())
              : CheckShape(handle, in.whole, in.keys.size(), in.rows.size(),
                           "rows");
  if (!shape.ok()) return shape;
  if (handle.core.get() != this)
    return BadPart(handle, "it is of another Cluster");
  Part& part = call.parts.emplace_back();
  part.is_pull = true;
  part.handle = in.handle;
  part.keys = in.keys;
  part.keys_owner = OwnerOf(in.keys, in.given_keys);
  part.rows = in.rows;
  SplitPart(in.whole, in.plan, part);
  if (const absl::Status bad = SetForm(in, part); !bad.ok()) {
    return BadPart(handle, std::string(bad.message()));
  }
  part.versions = in.versions;
  part.refreshes =
      in.refreshes && in.versions != nullptr && !in.whole && part.form.plain();
  return ChooseCodec(part.form.plain() ? codec : "f32", part);
}

Status Core::AddPart(const PushPart& in, const std::string& codec, Call& call) {
  const TableHandle& handle = *in.handle;
  const bool deletes = in.kind == PushPart::Kind::kDelete;
  Status shape =
      in.kind == PushPart::Kind::kTags
          ? CheckTagShape(handle, in.whole, in.keys.size(), in.grads.size())
          : CheckShape(
                handle, in.whole, in.keys.size(),
                deletes ? in.keys.size() * handle.info.spec.dim
                        : in.grads.size(),
                in.kind == PushPart::Kind::kGradient ? "grads" : "values");
  if (!shape.ok()) return shape;
  if (!in.pulled.empty() && in.pulled.size() != in.grads.size()) {
    return BadPart(handle,
                   absl::StrCat("pulled has ", in.pulled.size(),
                                " floats, grads has ", in.grads.size()));
  }
  if (handle.core.get() != this)
    return BadPart(handle, "it is of another Cluster");
  Part& part = call.parts.emplace_back();
  part.handle = in.handle;
  part.keys = in.keys;
  part.keys_owner = OwnerOf(in.keys, in.given_keys);
  part.grads = in.grads;
  part.grads_owner = OwnerOf(in.grads, in.given_grads);
  part.pulled = in.pulled;
  part.pulled_owner = OwnerOf(in.pulled, in.given_pulled);
  part.initial = in.initial;
  SplitPart(in.whole, in.plan, part);
  if (in.initial && !part.split().starts.empty()) {
    return BadPart(handle, "a key occurs twice; a row has one first value");
  }
  if (const absl::Status bad = SetForm(in, part); !bad.ok()) {
    return BadPart(handle, std::string(bad.message()));
  }
  // First values are no gradients, whose errors pass: they are sent as they
  // are.
  return ChooseCodec(in.initial || part.form.edits() ? "f32" : codec, part);
}

absl::Duration Core::Deadline(std::chrono::milliseconds wanted) const {
  const auto ms = wanted.count() > 0 ? wanted : options_.deadline;
  return std::min(absl::FromChrono(ms), absl::Milliseconds(kDeadlineMaxMs));
}

std::shared_ptr<Call> Core::NewCall(std::shared_ptr<Session> session,
                                    const CallOptions& options) {
  std::shared_ptr<Call> call;
  {
    MutexLock lock(mu_);
    call = calls_.Take();
  }
  call->session = std::move(session);
  call->clock = call->pull_clock = options.clock;
  call->examples = options.examples;
  call->data_position = options.data_position;
  call->is_admitted = options.is_admitted;
  call->pulled_ahead = options.pulled_ahead;
  call->start = clock_.Now();
  call->deadline = options.deadline == kUntilAnswered
                       ? absl::InfiniteDuration()
                       : call->start + Deadline(options.deadline);
  return call;
}

Future<Status> Core::Pull(std::span<const PullPart> parts,
                          std::shared_ptr<Session> session,
                          const CallOptions& options) {
  if (Status bad = CheckOpen(); !bad.ok()) {
    return MakeReady(bad);
  }
  std::shared_ptr<Call> call = NewCall(std::move(session), options);
  for (const PullPart& part : parts) {
    if (Status bad = AddPart(part, options.codec, *call); !bad.ok()) {
      return MakeReady(bad);
    }
  }
  pulls_.fetch_add(1, std::memory_order_relaxed);
  auto promise = MakePromise<Status>();
  Future<Status> future = promise.future();
  call->promise = std::move(promise);
  const uint64_t number = Start(std::move(call), /*end_of_clock=*/false);
  DropHookOf(future) = [this, number](bool frees_arrays) {
    OnDrop(number, Half::kAll, frees_arrays);
  };
  return future;
}

Status Core::PreparePush(std::span<const PushPart> pushes,
                         std::span<const PullPart> pulls,
                         const CallOptions& options, Call& call) {
  call.parts.reserve(pushes.size() + pulls.size());
  for (const PushPart& part : pushes) {
    if (Status bad = AddPart(part, options.codec, call); !bad.ok()) return bad;
  }
  for (const PullPart& part : pulls) {
    if (Status bad = AddPart(part, options.codec, call); !bad.ok()) return bad;
  }
  // Only now, so that an invalid part changes no residual.
  bool compressed = false;
  for (Part& part : call.parts) {
    if (part.feedback == nullptr) continue;
    part.feedback->Encode(part);
    compressed = true;
  }
  if ((compressed || options.end_of_clock) && call.session != nullptr) {
    MutexLock lock(mu_);
    std::shared_ptr<StepResiduals>& step = call.session->step();
    if (compressed && step == nullptr) step = std::make_shared<StepResiduals>();
    call.step = options.end_of_clock ? std::exchange(step, nullptr) : step;
  }
  pushes_.fetch_add(1, std::memory_order_relaxed);
  if (!pulls.empty()) pulls_.fetch_add(1, std::memory_order_relaxed);
  call.is_push = true;
  return Status();
}

Future<Result<PushAck>> Core::Push(std::span<const PushPart> pushes,
                                   std::span<const PullPart> pulls,
                                   std::shared_ptr<Session> session,
                                   const CallOptions& options) {
  if (Status bad = CheckOpen(); !bad.ok()) {
    return MakeReady<Result<PushAck>>(NotApplied(bad));
  }
  std::shared_ptr<Call> call = NewCall(std::move(session), options);
  if (Status bad = PreparePush(pushes, pulls, options, *call); !bad.ok()) {
    return MakeReady<Result<PushAck>>(bad);
  }
  auto promise = MakePromise<Result<PushAck>>();
  Future<Result<PushAck>> future = promise.future();
  call->promise = std::move(promise);
  const uint64_t number = Start(std::move(call), options.end_of_clock);
  DropHookOf(future) = [this, number](bool frees_arrays) {
    OnDrop(number, Half::kAll, frees_arrays);
  };
  return future;
}

PushPullFutures Core::PushPull(std::span<const PushPart> pushes,
                               std::span<const PullPart> pulls,
                               std::shared_ptr<Session> session,
                               const CallOptions& options, uint64_t pull_clock,
                               absl::Duration hold) {
  if (Status bad = CheckOpen(); !bad.ok()) {
    return {MakeReady<Result<PushAck>>(NotApplied(bad)), MakeReady(bad)};
  }
  std::shared_ptr<Call> call = NewCall(std::move(session), options);
  if (Status bad = PreparePush(pushes, pulls, options, *call); !bad.ok()) {
    return {MakeReady<Result<PushAck>>(bad), MakeReady(bad)};
  }
  call->pull_clock = pull_clock;
  call->hold = hold;
  auto promise = MakePromise<Result<PushAck>>();
  PushPullFutures futures{
      promise.future(),
      call->pull_promise.emplace(MakePromise<Status>()).future()};
  call->promise = std::move(promise);
  const uint64_t number = Start(std::move(call), options.end_of_clock);
  DropHookOf(futures.push) = [this, number](bool frees_arrays) {
    OnDrop(number, Half::kPushes, frees_arrays);
  };
  DropHookOf(futures.pull) = [this, number](bool frees_arrays) {
    OnDrop(number, Half::kAll, frees_arrays);
  };
  return futures;
}

Future<Result<PushAck>> Core::Push(std::span<const PushPart> pushes,
                                   std::span<const PullPart> pulls,
                                   const CallOptions& options) {
  if (auto session = OpenedSession()) {
    return Push(pushes, pulls, std::move(session), options);
  }
  if (Status bad = CheckOpen(); !bad.ok()) {
    return MakeReady<Result<PushAck>>(NotApplied(bad));
  }
  const absl::Duration until = clock_.Now() + Deadline(options.deadline);
  auto session = DefaultSession(until);
  if (!session.ok()) return MakeReady<Result<PushAck>>(session.status());
  // What opening it has left of the time; 0 would be the default.
  CallOptions rest = options;
  if (options.deadline != kUntilAnswered &&
      !control_->outage_wait()->is_set()) {
    rest.deadline = std::max(absl::ToChronoMilliseconds(until - clock_.Now()),
                             std::chrono::milliseconds(1));
  }
  return Push(pushes, pulls, *std::move(session), rest);
}

// A caller that polled would also read the transfer threads' sockets.
void Core::LeaveReadingToTransfers(Call& call) {
  if (auto* pull = std::get_if<Promise<Status>>(&call.promise)) {
    pull->state_->arrivals = nullptr;
  }
  if (auto* push = std::get_if<Promise<Result<PushAck>>>(&call.promise)) {
    push->state_->arrivals = nullptr;
  }
  if (call.pull_promise) call.pull_promise->state_->arrivals = nullptr;
}

uint64_t Core::Start(std::shared_ptr<Call> call, bool end_of_clock) {
  const std::shared_ptr<const ShardMap> map = view_->map();
  MakeParcels({map->shard_count(), end_of_clock}, *call);
  if (call->bytes >= kLargeCallBytes) LeaveReadingToTransfers(*call);
  // If it is closed, the Delivery cancels the call and sends nothing.
  const UseCount::Use use(callers_);
  uint64_t number = 0;
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    if (call->is_push && call->session && call->session->ended_steps()) {
      call->repeats_step =
          call->session->ended_steps()->OnSend(call->clock, end_of_clock);
    }
    ++unfinished_;
    number = delivery_.newest() + 1;
    delivery_.Start(std::move(call), now, effects);
  });
  return number;
}

bool Core::ReadUntil(const std::function<bool()>& ready,
                     std::chrono::milliseconds timeout) {
  const UseCount::Use use(callers_);
  if (!use.is_open()) return ready();  // Close has finished every call
  return executor_->RunUntil(ready, absl::FromChrono(timeout));
}

void Core::Announce() {
  const UseCount::Use use(callers_);
  if (use.is_open()) executor_->Announce();
}

Status Core::Flush(std::chrono::milliseconds deadline) {
  if (Status refusal = CheckMayBlock(); !refusal.ok()) return refusal;
  const UseCount::Use use(callers_);
  const absl::Cleanup report = [this] { log_->WriteUnreadTotal(); };
  const absl::Duration until = clock_.Now() + Deadline(deadline);
  MutexLock lock(mu_);
  const uint64_t newest = delivery_.newest();
  const auto is_before = [newest](uint64_t call) { return call <= newest; };
  while ((delivery_.oldest() != 0 && is_before(delivery_.oldest())) ||
         std::any_of(reporting_.begin(), reporting_.end(), is_before)) {
    const absl::Duration left = until - clock_.Now();
    if (left <= absl::ZeroDuration()) {
      std::string message = "Flush: calls made before are still waiting";
      if (delivery_.oldest() != 0) {
        message += ": " + delivery_.DescribeOldest(clock_.Now());
      }
      return Status(Code::kDeadlineExceeded, std::move(message),
                    HintFor(Code::kDeadlineExceeded, 0));
    }
    reported_.WaitFor(mu_, left);
  }
  return Status();
}

ClusterStats Core::stats() {
  ClusterStats stats;
  stats.pushes = pushes_.load(std::memory_order_relaxed);
  stats.pulls = pulls_.load(std::memory_order_relaxed);
  stats.keys_routed = keys_routed_.load(std::memory_order_relaxed);
  stats.bytes_sent = bytes_sent_.load(std::memory_order_relaxed);
  stats.bytes_received = bytes_received_.load(std::memory_order_relaxed);
  stats.parked =
      std::chrono::microseconds(parked_us_.load(std::memory_order_relaxed));
  stats.unread_push_failures = log_->unread_pushes();
  if (IsForked()) return stats;
  {
    MutexLock lock(channels_mu_);
    for (const auto& [address, lanes] : channels_) {
      const auto add = [&stats](const DataChannel::ShmStats& shm) {
        stats.shm_bytes += shm.bytes;
        stats.shm_full += shm.full;
      };
      add(lanes.bulk->shm_stats());
      for (const auto& [connection, channel] : lanes.transfer) {
        add(channel->shm_stats());
      }
    }
  }
  MutexLock lock(mu_);
  stats.requests = delivery_.counters().requests;
  stats.calls = delivery_.counters().calls;
  stats.push_sections = delivery_.counters().push_sections;
  stats.pull_sections = delivery_.counters().pull_sections;
  stats.retries = delivery_.counters().retries;
  return stats;
}

// ---- The state machine's surroundings ---------------------------------------

void Core::Step(absl::FunctionRef<void(absl::Duration now, Effects&)> step) {
  Effects effects;
  {
    MutexLock lock(mu_);
    step(clock_.Now(), effects);
    if (delivery_.NextWake() < timer_until_) timer_wake_.NotifyOne();
    Collect(effects);
  }
  Perform(effects);
}

void Core::Collect(Effects& effects) {
  for (const std::shared_ptr<Call>& call : effects.done) {
    reporting_.insert(call->number);
  }
}

// Lets go of calls under the lock alone, as CallPool wants it.
void Core::Perform(Effects& effects) {
  for (const std::string& line : effects.log) {
    Log(line + DescribeDownServers(*view_));
  }
  if (effects.refresh) view_->Refresh();
  if (effects.ask_servers) AskStartingServers();
  if (!effects.unreachable.empty()) reach_->NoteFailure(effects.unreachable);
  // Callbacks run after all requests are written, because one may wait for
  // that.
  for (Outgoing& out : effects.send) {
    if (out.connection != kOrdinaryConnection) {
      HandOver(std::move(out));
      continue;
    }
    if (!is_closing_ || !CancelIfUnsafe(out)) Send(out, OrdinaryChannel(out));
    MutexLock lock(mu_);
    const size_t done = effects.done.size();
    delivery_.OnWritten(std::move(out), effects);
    if (effects.done.size() > done) Collect(effects);
  }
  if (effects.done.empty()) return;
  const CallbackScope scope;  // also for the destructors of their captures
  for (const std::shared_ptr<Call>& call : effects.done) {
    parked_us_.fetch_add(absl::ToInt64Microseconds(call->parked),
                         std::memory_order_relaxed);
    overdraft_.Note(*call);
    KeepPromise(*call, clock_.Now());
    FreeOwnedArrays(*call);
  }
  MutexLock lock(mu_);
  for (std::shared_ptr<Call>& call : effects.done) {
    reporting_.erase(call->number);
    if (!call->filler) --unfinished_;
    copied_bytes_ -= call->copied_bytes;
    calls_.Give(std::move(call));
  }
  reported_.NotifyAll();
}

DataChannel& Core::OrdinaryChannel(const Outgoing& out) {
  Lanes& lanes = LanesTo(out.address);
  return IsBulk(out) ? *lanes.bulk : *lanes.small;
}

void Core::Send(const Outgoing& out, DataChannel& channel) {
  if (out.call->is_push) FaultPoint("client.push.encoding");
  const uint64_t id = channel.NextId();
  const size_t reply_bytes = ReplyBytes(out);
  Message message = WriteRequest(out, id, view_->map()->cluster_id(),
                                 [&channel, reply_bytes](size_t bytes) {
                                   return channel.MakeBlock(bytes, reply_bytes);
                                 });
  bytes_sent_.fetch_add(MessageBytes(message), std::memory_order_relaxed);
  // Two words: a std::function asks for no memory for them.
  const auto done = [this, flight = out.flight](absl::StatusOr<Rope> reply) {
    OnDone(flight, std::move(reply));
  };
  DataChannel::Sent sent;
  if (out.connection != kOrdinaryConnection) {
    sent = [this, flight = out.flight](size_t shared_bytes) {
      OnSent(flight, shared_bytes);
    };
  }
  channel.Send(id, std::move(message), out.timeout, done, std::move(sent));
}

void Core::OnDone(uint64_t flight, absl::StatusOr<Rope> reply) {
  const bool never_sent = !reply.ok() && NeverSent(reply.status());
  const absl::StatusOr<wire::ReplyView> view = Parse(std::move(reply));
  if (!view.ok()) {
    Step([&](absl::Duration now, Effects& effects) {
      mu_.AssertHeld();
      delivery_.OnFailure(flight, view.status(), never_sent, now, effects);
    });
    return;
  }
  bytes_received_.fetch_add(view->rope.size(), std::memory_order_relaxed);
  Claimed claimed;
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    claimed = delivery_.Claim(flight, now, effects);
  });
  reach_->NoteResponse(claimed.address);
  if (claimed.call == nullptr) return;
  const SectionResults results = ReadReply(*view, claimed);
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    claimed.call->parked =
        std::max(claimed.call->parked, absl::Microseconds(view->parked_us));
    delivery_.OnReply(std::move(claimed), results, now, effects);
  });
}

void Core::RunTimer() {
  while (true) {
    Effects effects;
    {
      MutexLock lock(mu_);
      while (true) {
        if (stopping_) return;
        const absl::Duration now = clock_.Now();
        timer_until_ = delivery_.NextWake();
        if (timer_until_ <= now) break;
        // A day is for ever: the wait takes no infinite duration.
        timer_wake_.WaitFor(mu_, std::min(timer_until_ - now, absl::Hours(24)));
      }
      delivery_.Tick(clock_.Now(), effects);
      timer_until_ = delivery_.NextWake();
      Collect(effects);
    }
    Perform(effects);
  }
}

}  // namespace paramo::client
