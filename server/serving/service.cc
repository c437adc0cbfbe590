#include "server/serving/service.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/serving/limits.h"
#include "paramo/v1/serving.pb.h"
#include "server/serving/dispatch/lookup_dispatcher.h"
#include "server/serving/dispatch/responder.h"
#include "server/serving/lookup.h"
#include "server/serving/request_metrics.h"
#include "server/serving/requests.h"

namespace paramo::serving {
namespace {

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

absl::Status CheckQueryWidth(const RequestScope& scope,
                             const v1::RetrieveRequest& request,
                             WidthHistory& widths) {
  if (request.dim() != 0) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto* table, scope.OpenTable(request.table()));
  return widths.CheckUnchanged(*scope.version, *table);
}

// The handlers run on an event loop, and must not block.
class ServingService {
 public:
  using Call = std::shared_ptr<rpc::Call>;

  explicit ServingService(const ServiceOptions& options) : options_(options) {}

  void DescribeVersion(Call call, const std::string& bytes) {
    const auto answer = [this](RequestScope& scope, const auto&, auto& out) {
      out.set_model(self_.model);
      return AnswerDescribe(scope, options_.pool, out);
    };
    auto exchange = responder_.Receive<v1::DescribeVersionRequest>(
        responder_.Track(std::move(call)), bytes, lookups_.resources(),
        describes_);
    if (!exchange) return;
    responder_.RespondOnThread<v1::DescribeVersionReply>(*std::move(exchange),
                                                         answer);
  }

  void Lookup(Call call, std::string bytes) {
    lookups_.Accept(std::move(call), std::move(bytes));
  }

  void ReadRecord(Call call, const std::string& bytes) {
    auto exchange = responder_.Receive<v1::ReadRecordRequest>(
        responder_.Track(std::move(call)), bytes, lookups_.resources(), reads_);
    if (!exchange) return;
    responder_.RespondOnThread<v1::ReadRecordReply>(*std::move(exchange),
                                                    AnswerRead);
  }

  void Retrieve(Call call, const std::string& bytes) {
    auto exchange = responder_.Receive<v1::RetrieveRequest>(
        responder_.Track(std::move(call)), bytes, search_class_, retrievals_);
    if (!exchange) return;
    const absl::Status room = options_.search_queue.CheckRoom(
        exchange->scope.Demand(MeasureSearch(exchange->request)));
    if (!room.ok()) return exchange->Conclude(room);
    const auto answer = [this](RequestScope& scope, const auto& request,
                               auto& out) -> absl::Status {
      PARAMO_RETURN_IF_ERROR(CheckQueryWidth(scope, request, options_.widths));
      return AnswerRetrieve(scope, request, out);
    };
    responder_.RespondOnThread<v1::RetrieveReply>(*std::move(exchange), answer);
  }

  void DescribeReplica(Call call, const std::string& /*bytes*/) {
    if (const auto& caller = call->identity(); caller.role != tls::kNode) {
      const absl::Status allowed = caller.CheckName(responder_.model_table());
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

  rpc::Slice Work(size_t loop) { return lookups_.Work(loop); }

 private:
  const ServiceOptions options_;
  const GroupMember& self_ = options_.self;
  const Responder responder_{options_};
  RequestMetrics describes_{options_.metrics, "DescribeVersion"};
  RequestMetrics reads_{options_.metrics, "ReadRecord"};
  RequestMetrics retrievals_{options_.metrics, "Retrieve"};
  // Their threads use the members above.
  LookupDispatcher lookups_{options_, responder_};
  RequestClass search_class_{options_.search_queue,
                             options_.budgets.search_bytes};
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
       {"Lookup", {.handler = bind(&ServingService::Lookup)}},
       {"ReadRecord", {.handler = bind(&ServingService::ReadRecord)}},
       {"Retrieve", {.handler = bind(&ServingService::Retrieve)}},
       {"DescribeReplica",
        {.handler = bind(&ServingService::DescribeReplica)}}},
      bind(&ServingService::Work)};
}

}  // namespace paramo::serving
