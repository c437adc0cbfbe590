#include "server/serving/service.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/serving/limits.h"
#include "common/transport/grpc_time.h"
#include "common/transport/server/access_control.h"
#include "paramo/v1/serving.grpc.pb.h"
#include "server/serving/request_metrics.h"
#include "server/serving/requests.h"

namespace paramo::serving {
namespace {

// How long a request without a deadline waits for a version or another shard.
constexpr absl::Duration kDefaultWait = absl::Minutes(1);
constexpr absl::Duration kCancelCheckPeriod = absl::Milliseconds(50);
constexpr absl::string_view kStillLoading = " is still loading";

grpc::Status ToGrpc(const absl::Status& status) {
  return {static_cast<grpc::StatusCode>(status.code()),
          std::string(status.message())};
}

// Leaves time for an error that names the cause to reach the caller.
absl::Duration WaitLimit(const grpc::ServerContext& context) {
  const absl::Duration left = TimeUntil(context.raw_deadline());
  return left == absl::InfiniteDuration() ? kDefaultWait : 0.95 * left;
}

// Whether the caller has gone or its deadline has passed. Asking gRPC polls its
// connections, so this does it at intervals. Threads: any.
class CancelCheck {
 public:
  CancelCheck(const grpc::ServerContext& context, const Clock& clock)
      : context_(context),
        clock_(clock),
        deadline_(clock.Now() + TimeUntil(context.raw_deadline())),
        checked_at_(clock.Now()) {}

  bool IsLate() const { return clock_.Now() >= deadline_; }

  bool operator()() {
    const MutexLock lock(mu_);
    if (!cancelled_ && clock_.Now() - checked_at_ >= kCancelCheckPeriod) {
      checked_at_ = clock_.Now();
      cancelled_ = context_.IsCancelled();
    }
    return cancelled_ || IsLate();
  }

 private:
  const grpc::ServerContext& context_;
  const Clock& clock_;
  const absl::Duration deadline_;
  Mutex mu_;
  absl::Duration checked_at_ ABSL_GUARDED_BY(mu_);
  bool cancelled_ ABSL_GUARDED_BY(mu_) = false;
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

// The resources of one class of requests. Lookups and searches each have their
// own, so that neither can starve the other.
struct RequestClass {
  RequestClass(WorkQueue& work, size_t bytes)
      : queue(work), direct(bytes), forwarded(bytes) {}

  WorkQueue& queue;
  Budget direct;
  Budget forwarded;
};

absl::Status StillLoading(uint64_t version) {
  return absl::UnavailableError(
      absl::StrCat("version ", version, kStillLoading));
}

class ServingService final : public v1::Serving::Service {
 public:
  explicit ServingService(const ServiceOptions& options) : options_(options) {}

  grpc::Status DescribeVersion(grpc::ServerContext* context,
                               const v1::DescribeVersionRequest* request,
                               v1::DescribeVersionReply* reply) override {
    reply->set_model(self_.model);
    const auto answer = [this](RequestScope& scope, const auto&, auto& out) {
      return AnswerDescribe(scope, options_.pool, out);
    };
    return Handle(*context, *request, *reply, answer, lookup_class_,
                  describes_);
  }

  grpc::Status Lookup(grpc::ServerContext* context,
                      const v1::LookupRequest* request,
                      v1::LookupReply* reply) override {
    const auto answer = [this](RequestScope& scope, const auto& in, auto& out) {
      absl::Status status = AnswerLookup(scope, in, out);
      if (status.ok() && !scope.is_forwarded) CountKeys(out);
      return status;
    };
    return Handle(*context, *request, *reply, answer, lookup_class_, lookups_);
  }

  grpc::Status ReadRecord(grpc::ServerContext* context,
                          const v1::ReadRecordRequest* request,
                          v1::ReadRecordReply* reply) override {
    return Handle(*context, *request, *reply, AnswerRead, lookup_class_,
                  reads_);
  }

  grpc::Status Retrieve(grpc::ServerContext* context,
                        const v1::RetrieveRequest* request,
                        v1::RetrieveReply* reply) override {
    return Handle(*context, *request, *reply, AnswerRetrieve, search_class_,
                  retrievals_);
  }

  grpc::Status DescribeReplica(grpc::ServerContext* context,
                               const v1::DescribeReplicaRequest* /*request*/,
                               v1::DescribeReplicaReply* reply) override {
    if (const auto caller = CallerOf(*context); caller.role != tls::kNode) {
      PARAMO_RETURN_IF_ERROR(ToGrpc(caller.CheckName(model_table_)));
    }
    reply->set_model(self_.model);
    reply->set_alias(self_.alias);
    reply->set_number(self_.number);
    reply->set_store_id(self_.store_id);
    reply->set_shard(options_.peers.sharding().shard);
    reply->set_shard_count(options_.peers.sharding().count);
    const VersionPtr current = options_.pool.current();
    if (current != nullptr) reply->set_version(current->number);
    const Follower::Wanted wanted = options_.follower.wanted();
    reply->set_wanted_version(wanted.number);
    reply->set_wanted_snapshot_id(wanted.snapshot_id);
    reply->set_next_version(options_.pool.prepared());
    for (const uint64_t number : options_.pool.ListLoaded()) {
      reply->add_loaded(number);
    }
    reply->set_problem(Printable(options_.health().message(), 1024));
    reply->set_memory_bytes(options_.loader.cache().memory_bytes());
    reply->set_disk_bytes(options_.loader.cache().disk_bytes());
    reply->set_rows_read(options_.loader.rows_read());
    return grpc::Status::OK;
  }

 private:
  template <typename Request, typename Reply, typename Answer>
  grpc::Status Handle(const grpc::ServerContext& context,
                      const Request& request, Reply& reply, Answer answer,
                      RequestClass& resources, RequestMetrics& metrics) {
    const absl::Duration start = clock_.Now();
    const v1::ServingTarget& target = request.target();
    const bool is_forwarded = target.shard_count() != 0;
    CancelCheck cancelled(context, clock_);
    RequestScope scope = {
        .peers = options_.peers,
        .budget = is_forwarded ? resources.forwarded : resources.direct,
        .queue = resources.queue,
        .caller = CallerOf(context),
        .is_forwarded = is_forwarded,
        .forwarding = {.timeout = WaitLimit(context),
                       .repeats = !target.fail_fast(),
                       .cancelled = std::ref(cancelled)}};
    absl::Status status = scope.Reserve(request.ByteSizeLong());
    if (status.ok()) status = OpenVersion(target, scope);
    if (status.ok()) {
      scope.forwarding.timeout -= clock_.Now() - start;
      reply.set_version(scope.version->number);
      status = answer(scope, request, reply);
    }
    metrics.RecordRequest(clock_.Now() - start, status);
    if (!is_forwarded) {
      const bool will_repeat = target.fail_fast() &&
                               absl::IsUnavailable(status) &&
                               absl::EndsWith(status.message(), kStillLoading);
      metrics.RecordResponse(cancelled.IsLate() ? Outcome::kLate
                             : will_repeat      ? Outcome::kLoading
                                                : OutcomeOf(status));
    }
    if (status.ok()) return grpc::Status::OK;
    if (cancelled.IsLate()) {
      return ToGrpc(absl::DeadlineExceededError("the deadline has passed"));
    }
    // Another shard was silent, but the caller's deadline has not passed.
    return ToGrpc(absl::IsDeadlineExceeded(status)
                      ? absl::UnavailableError(status.message())
                      : status);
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
    PARAMO_ASSIGN_OR_RETURN(scope.version,
                            AwaitVersion(target, scope.forwarding));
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
  const Clock& clock_ = options_.clock;
  RequestClass lookup_class_{options_.lookup_queue,
                             options_.budgets.lookup_bytes};
  RequestClass search_class_{options_.search_queue,
                             options_.budgets.search_bytes};
  RequestMetrics describes_{options_.metrics, "DescribeVersion"};
  RequestMetrics lookups_{options_.metrics, "Lookup"};
  RequestMetrics reads_{options_.metrics, "ReadRecord"};
  RequestMetrics retrievals_{options_.metrics, "Retrieve"};
  Counter& keys_ = options_.metrics.AddCounter(
      "paramo_serve_keys_total", "Keys in the answered lookups of clients.");
  Counter& unknown_keys_ = options_.metrics.AddCounter(
      "paramo_serve_unknown_keys_total", "Those keys that had no row.");
};

}  // namespace

std::shared_ptr<grpc::Service> MakeService(const ServiceOptions& options) {
  return std::make_shared<ServingService>(options);
}

}  // namespace paramo::serving
