#include "server/serving/service.h"

#include <algorithm>
#include <atomic>
#include <memory>
#include <optional>
#include <type_traits>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/base/worker_pool.h"
#include "common/serving/limits.h"
#include "paramo/v1/serving.pb.h"
#include "server/serving/admission/step_queue.h"
#include "server/serving/lookup.h"
#include "server/serving/request_metrics.h"
#include "server/serving/requests.h"

namespace paramo::serving {
namespace {

// How long a request without a deadline waits for a version or another shard.
constexpr absl::Duration kDefaultWait = absl::Minutes(1);
constexpr double kWaitShare = 0.95;  // of a deadline
constexpr absl::Duration kCancelCheckPeriod = absl::Milliseconds(50);
constexpr size_t kRequestThreadsMax = 4096;
// A larger lookup skips the Backlog, and waits only in a WorkQueue.
constexpr size_t kBacklogRequestBytesMax = size_t{64} << 10;
// A short lookup has at most 8 KiB of keys. If a WorkQueue is full, a request
// above this size is refused before it is parsed.
constexpr size_t kLongLookupBytes = size_t{8} << 10;
constexpr absl::string_view kStillLoading = " is still loading";

// The deadline of a call, and whether its caller has gone. Threads: any.
class CallLife {
 public:
  CallLife(rpc::Call& call, const Clock& clock)
      : clock_(&clock),
        start_(clock.Now() - call.buffered_for()),
        timeout_(call.timeout() + call.buffered_for()) {
    call.WhenOver([is_over = is_over_] { *is_over = true; });
  }

  absl::Duration Elapsed() const { return clock_->Now() - start_; }
  bool IsLate() const { return Elapsed() >= timeout_; }
  bool IsCancelled() const { return *is_over_ || IsLate(); }

  // Leaves time for an error that names the cause to reach the caller.
  absl::Duration WaitLimit() const {
    const bool is_endless = timeout_ == absl::InfiniteDuration();
    return (is_endless ? kDefaultWait : kWaitShare * timeout_) - Elapsed();
  }

 private:
  const Clock* clock_;
  absl::Duration start_;
  absl::Duration timeout_;
  std::shared_ptr<std::atomic<bool>> is_over_ =
      std::make_shared<std::atomic<bool>>(false);
};

absl::Status AnswerDescribe(RequestScope& scope, const VersionPool& pool,
                            v1::DescribeVersionReply& reply) {
  // The switch to the current version has already waited for every shard.
  if (scope.version != pool.current()) {
    PARAMO_RETURN_IF_ERROR(LoadOnOtherShards(scope));
  }
  reply.set_snapshot_id(scope.version->snapshot_id);
  reply.set_manifest(scope.version->records.json);
  for (const auto& [name, table] : scope.version->tables) {
    auto& out = *reply.add_tables();
    out.set_name(name);
    out.set_dim(table.dim);
    out.set_rows(table.rows);
    out.mutable_shape()->Add(table.shape.begin(), table.shape.end());
    out.set_seed(table.seed);
  }
  for (const auto& [name, entry] : scope.version->records.entries) {
    auto& out = *reply.add_records();
    out.set_name(name);
    out.set_size(entry.size);
    out.set_version(entry.version);
  }
  return absl::OkStatus();
}

absl::Status AnswerRead(RequestScope& scope,
                        const v1::ReadRecordRequest& request,
                        v1::ReadRecordReply& reply) {
  const ModelRecords& records = scope.version->records;
  const auto found = records.entries.find(request.name());
  if (found == records.entries.end()) {
    return absl::NotFoundError(
        absl::StrCat("version ", scope.version->number, " has no record `",
                     Printable(request.name(), 128), "`"));
  }
  const uint64_t size = found->second.size;
  if (request.offset() > size) {
    return absl::OutOfRangeError(
        absl::StrCat("the offset is ", request.offset(), "; the record has ",
                     size, " bytes"));
  }
  PARAMO_RETURN_IF_ERROR(scope.Reserve(2 * std::min(size, kRecordPageBytes)));
  reply.set_size(size);
  PARAMO_ASSIGN_OR_RETURN(*reply.mutable_data(),
                          records.ReadPage(found->second, request.offset()));
  return absl::OkStatus();
}

// The memory and the threads of requests that may wait for each other.
struct RequestCapacity {
  explicit RequestCapacity(size_t bytes)
      : budget(bytes),
        threads("request", std::clamp<size_t>(bytes / kRequestBytesMin, 1,
                                              kRequestThreadsMax)) {}

  Budget budget;
  WorkerPool threads;
};

// The resources of one class of requests. Lookups and searches each have their
// own, so that neither can starve the other.
struct RequestClass {
  RequestClass(WorkQueue& work, size_t bytes)
      : queue(work), direct(bytes), forwarded(bytes) {}

  WorkQueue& queue;
  RequestCapacity direct;
  RequestCapacity forwarded;
};

// A request from its arrival until its reply.
template <typename Request>
struct Exchange {
  std::shared_ptr<SideCall> call;
  CallLife life;
  Request request;
  RequestMetrics& metrics;
  WorkerPool& threads;
  RequestScope scope;
};

// A lookup in the StepQueue.
struct LongLookup {
  explicit LongLookup(Exchange<v1::LookupRequest> received)
      : exchange(std::move(received)) {}

  Exchange<v1::LookupRequest> exchange;
  v1::LookupReply reply;
  SteppedLookup steps{exchange.scope, exchange.request, reply};
};

template <typename Request>
bool ParseOrRefuse(SideCall& call, const std::string& bytes, Request& request) {
  if (request.ParseFromString(bytes)) return true;
  call.Finish(absl::InvalidArgumentError(
      absl::StrCat("the request is not a ", request.GetTypeName())));
  return false;
}

// Parses only the target. A peer writes it first, in fewer than 128 bytes.
bool IsFromPeer(absl::string_view lookup) {
  constexpr char kTargetTag = v1::LookupRequest::kTargetFieldNumber << 3 | 2;
  if (lookup.size() < 2 || lookup[0] != kTargetTag) return false;
  const auto field = lookup.substr(2, lookup[1] & 0x7f);
  v1::ServingTarget target;
  return target.ParseFromArray(field.data(), field.size()) &&
         target.shard_count() != 0;
}

WorkQueue::Origin OriginOf(bool is_from_peer) {
  return is_from_peer ? WorkQueue::Origin::kPeer : WorkQueue::Origin::kClient;
}

SideCall::Bytes Serialize(const google::protobuf::MessageLite& reply) {
  return std::make_shared<const std::string>(reply.SerializeAsString());
}

template <typename Request>
void Conclude(Exchange<Request>& exchange, absl::Status status,
              SideCall::Bytes reply = nullptr) {
  const bool is_late = exchange.life.IsLate();
  exchange.metrics.RecordRequest(exchange.life.Elapsed(), status);
  if (!exchange.scope.is_forwarded) {
    const bool will_repeat = exchange.request.target().fail_fast() &&
                             absl::IsUnavailable(status) &&
                             absl::EndsWith(status.message(), kStillLoading);
    exchange.metrics.RecordResponse(is_late       ? Outcome::kLate
                                    : will_repeat ? Outcome::kLoading
                                                  : OutcomeOf(status));
  }
  if (!status.ok() && is_late) {
    status = absl::DeadlineExceededError("the deadline has passed");
  } else if (absl::IsDeadlineExceeded(status)) {
    // Another shard was silent, but the caller's deadline has not passed.
    status = absl::UnavailableError(status.message());
  }
  exchange.scope.charge = {};
  exchange.call->Finish(status, std::move(reply));
}

absl::Status CallerGone() {
  return absl::CancelledError("the caller has gone");
}

absl::Status StillLoading(uint64_t version) {
  return absl::UnavailableError(
      absl::StrCat("version ", version, kStillLoading));
}

class ServingService {
 public:
  using Call = std::shared_ptr<rpc::Call>;

  explicit ServingService(const ServiceOptions& options) : options_(options) {}

  void DescribeVersion(Call call, const std::string& bytes) {
    const auto answer = [this](RequestScope& scope, const auto&, auto& out) {
      out.set_model(self_.model);
      return AnswerDescribe(scope, options_.pool, out);
    };
    Accept<v1::DescribeVersionRequest, v1::DescribeVersionReply>(
        Track(std::move(call)), bytes, answer, lookup_class_, describes_);
  }

  absl::Status AdmitLookup(const rpc::Preview& preview) {
    const WorkQueue::Origin origin = OriginOf(preview.has_priority);
    absl::Status room = options_.backlog.CheckRoom(preview, origin);
    if (room.ok() && preview.request_bytes > kLongLookupBytes) {
      const absl::Duration time_left = kWaitShare * preview.timeout;
      room = options_.loop_queue.CheckRoom(time_left, origin);
      if (room.ok()) room = options_.disk_queue.CheckRoom(time_left, origin);
      if (!room.ok()) options_.backlog.NoteRefusal();
    }
    if (!room.ok()) CountRefusal(origin, absl::ZeroDuration(), room);
    return room;
  }

  void CountRefusedLookups(size_t calls) { lookups_.RecordRefusals(calls); }

  void Lookup(Call call, std::string bytes) {
    if (bytes.size() > kBacklogRequestBytesMax) {
      return StartLookup(Track(std::move(call)), bytes);
    }
    const WorkQueue::Origin origin = OriginOf(IsFromPeer(bytes));
    const absl::Duration timeout = call->timeout();
    const size_t size = bytes.size();
    auto job = [this, origin, tracked = Track(std::move(call)),
                bytes = std::move(bytes)](const absl::Status& refusal) mutable {
      if (refusal.ok()) return StartLookup(std::move(tracked), bytes);
      CountRefusal(origin, tracked.life.Elapsed(), refusal);
      tracked.call->Finish(refusal);
    };
    options_.backlog.Push(timeout, origin, size, std::move(job));
  }

  void ReadRecord(Call call, const std::string& bytes) {
    Accept<v1::ReadRecordRequest, v1::ReadRecordReply>(
        Track(std::move(call)), bytes, AnswerRead, lookup_class_, reads_);
  }

  void Retrieve(Call call, const std::string& bytes) {
    Accept<v1::RetrieveRequest, v1::RetrieveReply>(Track(std::move(call)),
                                                   bytes, AnswerRetrieve,
                                                   search_class_, retrievals_);
  }

  void DescribeReplica(Call call, const std::string& /*bytes*/) {
    if (const auto& caller = call->identity(); caller.role != tls::kNode) {
      const absl::Status allowed = caller.CheckName(model_table_);
      if (!allowed.ok()) return call->Finish(allowed);
    }
    v1::DescribeReplicaReply reply;
    reply.set_model(self_.model);
    reply.set_alias(self_.alias);
    reply.set_number(self_.number);
    reply.set_store_id(self_.store_id);
    reply.set_shard(options_.peers.sharding().shard);
    reply.set_shard_count(options_.peers.sharding().count);
    const VersionPtr current = options_.pool.current();
    if (current != nullptr) reply.set_version(current->number);
    const Follower::Wanted wanted = options_.follower.wanted();
    reply.set_wanted_version(wanted.number);
    reply.set_wanted_snapshot_id(wanted.snapshot_id);
    reply.set_next_version(options_.pool.prepared());
    for (const uint64_t number : options_.pool.ListLoaded()) {
      reply.add_loaded(number);
    }
    reply.set_problem(Printable(options_.health().message(), 1024));
    reply.set_memory_bytes(options_.loader.cache().memory_bytes());
    reply.set_disk_bytes(options_.loader.cache().disk_bytes());
    reply.set_rows_read(options_.loader.rows_read());
    call->Finish(absl::OkStatus(), Serialize(reply));
  }

  // Short and long lookups take turns, so that neither can starve the other.
  rpc::Slice Work(size_t loop) {
    rpc::Slice slice = options_.backlog.RunSlice();
    const StepQueue::Remaining steps = long_lookups_.RunStep(loop);
    if (steps.for_this_loop) slice.next = options_.backlog.ContinueWorking();
    slice.has_work_to_share |= steps.for_other_loops;
    return slice;
  }

 private:
  struct TrackedCall {
    Call call;
    CallLife life;
  };

  // Only a handler may call it.
  TrackedCall Track(Call call) const {
    CallLife life(*call, options_.clock);
    return {std::move(call), std::move(life)};
  }

  void CountRefusal(WorkQueue::Origin origin, absl::Duration waited,
                    const absl::Status& refusal) {
    lookups_.RecordRequest(waited, refusal);
    if (origin == WorkQueue::Origin::kClient) {
      lookups_.RecordResponse(Outcome::kOverloaded);
    }
  }

  void StartLookup(TrackedCall call, const std::string& bytes) {
    const auto answer = [this](RequestScope& scope, const auto& in, auto& out) {
      absl::Status status = AnswerLookup(scope, in, out);
      if (status.ok() && !scope.is_forwarded) CountKeys(out);
      return status;
    };
    auto exchange = Receive<v1::LookupRequest>(std::move(call), bytes,
                                               lookup_class_, lookups_);
    if (!exchange) return;
    RequestScope& scope = exchange->scope;
    scope.version = options_.pool.Find(exchange->request.target().version());
    if (scope.version != nullptr) {
      const LookupKind kind = ClassifyLookup(*scope.version, exchange->request);
      if (kind == LookupKind::kLong) return QueueSteps(*std::move(exchange));
      if (kind == LookupKind::kOnDisk) {
        const absl::Status room = scope.CheckRoom();
        if (!room.ok()) return RefuseLookup(*exchange, room);
      } else if (scope.is_forwarded || options_.peers.sharding().count == 1) {
        return Respond<v1::LookupReply>(*exchange, answer);
      }
    }
    RespondOnThread<v1::LookupReply>(*std::move(exchange), answer);
  }

  void RefuseLookup(Exchange<v1::LookupRequest>& exchange,
                    const absl::Status& refusal) const {
    options_.backlog.NoteRefusal();
    Conclude(exchange, refusal);
  }

  void QueueSteps(Exchange<v1::LookupRequest> exchange) {
    const absl::Status opened =
        OpenVersion(exchange.request.target(), exchange.scope);
    if (!opened.ok()) return Conclude(exchange, opened);
    const auto lookup = std::make_shared<LongLookup>(std::move(exchange));
    const RequestScope& scope = lookup->exchange.scope;
    const absl::Status queued = long_lookups_.Push(
        scope.forwarding.timeout, OriginOf(scope.is_forwarded),
        std::bind_front(&ServingService::RunStep, this, lookup));
    if (!queued.ok()) RefuseLookup(lookup->exchange, queued);
  }

  bool RunStep(const std::shared_ptr<LongLookup>& lookup, absl::Status status) {
    if (lookup->exchange.life.IsCancelled()) status = CallerGone();
    if (status.ok()) {
      const absl::StatusOr<bool> has_more = lookup->steps.ReadStep();
      if (has_more.value_or(false)) return true;
      status = has_more.status();
    }
    if (!status.ok()) {
      Conclude(lookup->exchange, status);
    } else if (lookup->steps.needs_other_shards()) {
      lookup->exchange.threads.Run([this, lookup] { Complete(*lookup); });
    } else {
      Complete(*lookup);
    }
    return false;
  }

  void Complete(LongLookup& lookup) {
    RequestScope& scope = lookup.exchange.scope;
    scope.forwarding.timeout = lookup.exchange.life.WaitLimit();
    const absl::Status status = lookup.steps.Forward();
    if (!status.ok()) return Conclude(lookup.exchange, status);
    if (!scope.is_forwarded) CountKeys(lookup.reply);
    lookup.reply.set_version(scope.version->number);
    Conclude(lookup.exchange, status, Serialize(lookup.reply));
  }

  // Runs on an event loop, and must not block.
  template <typename Request, typename Reply, typename Answer>
  void Accept(TrackedCall call, const std::string& bytes, Answer answer,
              RequestClass& resources, RequestMetrics& metrics) {
    auto exchange =
        Receive<Request>(std::move(call), bytes, resources, metrics);
    if (!exchange) return;
    if constexpr (std::is_same_v<Request, v1::RetrieveRequest>) {
      const absl::Status room = exchange->scope.CheckRoom();
      if (!room.ok()) return Conclude(*exchange, room);
    }
    RespondOnThread<Reply>(*std::move(exchange), answer);
  }

  // Parses a request and reserves its memory, or ends the call with an error.
  template <typename Request>
  std::optional<Exchange<Request>> Receive(TrackedCall tracked,
                                           const std::string& bytes,
                                           RequestClass& resources,
                                           RequestMetrics& metrics) {
    Call& call = tracked.call;
    const CallLife& life = tracked.life;
    Request request;
    if (!ParseOrRefuse(*call, bytes, request)) return std::nullopt;
    const bool is_forwarded = request.target().shard_count() != 0;
    RequestCapacity& capacity =
        is_forwarded ? resources.forwarded : resources.direct;
    RequestScope scope = {
        .peers = options_.peers,
        .budget = capacity.budget,
        .queue = resources.queue,
        .caller = call->identity(),
        .is_forwarded = is_forwarded,
        .forwarding = {.timeout = life.WaitLimit(),
                       .repeats = !request.target().fail_fast(),
                       .cancelled = [life] { return life.IsCancelled(); }}};
    Exchange<Request> exchange = {std::move(call),    life,
                                  std::move(request), metrics,
                                  capacity.threads,   std::move(scope)};
    const absl::Status reserved = exchange.scope.Reserve(bytes.size());
    if (reserved.ok()) return exchange;
    Conclude(exchange, reserved);
    return std::nullopt;
  }

  template <typename Reply, typename Request, typename Answer>
  void RespondOnThread(Exchange<Request> exchange, Answer answer) const {
    auto kept = std::make_shared<Exchange<Request>>(std::move(exchange));
    kept->threads.Run([this, kept, answer] { Respond<Reply>(*kept, answer); });
  }

  template <typename Reply, typename Request, typename Answer>
  void Respond(Exchange<Request>& exchange, Answer answer) const {
    if (exchange.life.IsCancelled()) {
      return Conclude(exchange, CallerGone());
    }
    RequestScope& scope = exchange.scope;
    Reply reply;
    absl::Status status = OpenVersion(exchange.request.target(), scope);
    if (status.ok()) {
      scope.forwarding.timeout = exchange.life.WaitLimit();
      reply.set_version(scope.version->number);
      status = answer(scope, exchange.request, reply);
    }
    Conclude(exchange, status, status.ok() ? Serialize(reply) : nullptr);
  }

  void CountKeys(const v1::LookupReply& reply) {
    for (const auto& table : reply.tables()) {
      keys_.Add(table.found().size());
      unknown_keys_.Add(std::ranges::count(table.found(), '\0'));
    }
  }

  absl::Status OpenVersion(const v1::ServingTarget& target,
                           RequestScope& scope) const {
    PARAMO_RETURN_IF_ERROR(scope.CheckAccess(model_table_));
    if (!target.model().empty() && target.model() != self_.model) {
      return absl::NotFoundError(absl::StrCat("the replica serves the model ",
                                              self_.model, ", not ",
                                              Printable(target.model(), 128)));
    }
    if (scope.version == nullptr) {
      PARAMO_ASSIGN_OR_RETURN(scope.version,
                              AwaitVersion(target, scope.forwarding));
    } else if (target.version() != 0) {
      options_.pool.Keep(target.version());
    }
    const Sharding& sharding = options_.peers.sharding();
    if (scope.is_forwarded &&
        (target.shard() != sharding.shard ||
         target.shard_count() != sharding.count ||
         target.snapshot_id() != scope.version->snapshot_id)) {
      return absl::FailedPreconditionError(
          "the replicas differ in --model, --store, --shards or --peers");
    }
    if (target.snapshot_id() != 0 &&
        target.snapshot_id() != scope.version->snapshot_id) {
      return absl::NotFoundError(
          absl::StrCat("the store was replaced and has another version ",
                       scope.version->number));
    }
    return absl::OkStatus();
  }

  absl::StatusOr<VersionPtr> AwaitVersion(const v1::ServingTarget& target,
                                          const CallPolicy& policy) const {
    if (target.version() == 0) {
      if (VersionPtr current = options_.pool.current()) return current;
      return absl::UnavailableError(
          absl::StrCat("not ready: ", options_.health().message()));
    }
    absl::Duration left =
        target.fail_fast() ? absl::ZeroDuration() : policy.timeout;
    do {
      auto version = options_.pool.Get(target.version(),
                                       std::min(left, kCancelCheckPeriod));
      if (!version.ok() || *version != nullptr) return version;
      left -= kCancelCheckPeriod;
    } while (left > absl::ZeroDuration() && !policy.cancelled());
    return StillLoading(target.version());
  }

  const ServiceOptions options_;
  const GroupMember& self_ = options_.self;
  const std::string model_table_ = self_.model + ".model";
  RequestMetrics describes_{options_.metrics, "DescribeVersion"};
  RequestMetrics lookups_{options_.metrics, "Lookup"};
  RequestMetrics reads_{options_.metrics, "ReadRecord"};
  RequestMetrics retrievals_{options_.metrics, "Retrieve"};
  Counter& keys_ = options_.metrics.AddCounter(
      "paramo_serve_keys_total", "Keys in the answered lookups of clients.");
  Counter& unknown_keys_ = options_.metrics.AddCounter(
      "paramo_serve_unknown_keys_total", "Those keys that had no row.");
  // Their threads use the members above.
  RequestClass lookup_class_{options_.disk_queue,
                             options_.budgets.lookup_bytes};
  RequestClass search_class_{options_.search_queue,
                             options_.budgets.search_bytes};
  // Its jobs hold memory of lookup_class_.
  StepQueue long_lookups_{options_.loop_queue};
};

}  // namespace

rpc::Service MakeService(const ServiceOptions& options) {
  const auto bind =
      [service = std::make_shared<ServingService>(options)](auto method) {
        return std::bind_front(method, service);
      };
  return {
      "paramo.v1.Serving",
      {{"DescribeVersion", {.handler = bind(&ServingService::DescribeVersion)}},
       {"Lookup",
        {.admit = bind(&ServingService::AdmitLookup),
         .has_priority = IsFromPeer,
         .count_refusals = bind(&ServingService::CountRefusedLookups),
         .may_be_buffered = true,
         .handler = bind(&ServingService::Lookup)}},
       {"ReadRecord", {.handler = bind(&ServingService::ReadRecord)}},
       {"Retrieve", {.handler = bind(&ServingService::Retrieve)}},
       {"DescribeReplica",
        {.handler = bind(&ServingService::DescribeReplica)}}},
      bind(&ServingService::Work)};
}

}  // namespace paramo::serving
