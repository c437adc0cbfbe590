#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <numeric>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/ranking/queries.h"
#include "common/ranking/search_filter.h"
#include "common/serving/limits.h"
#include "common/serving/replica_call.h"
#include "common/tls/credentials.h"
#include "common/transport/address.h"
#include "paramo/serving.h"
#include "paramo/v1/serving.pb.h"

namespace paramo {
namespace {

Status ServingError(const char* action, const absl::Status& status) {
  ErrorDetails details;
  details.message = std::string(status.message());
  details.action = action;
  details.hint = absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status)
                     ? "check the addresses, and /healthz of the replicas"
                     : "see docs/serve/serving.md";
  return {static_cast<Code>(status.code()), std::move(details)};
}

absl::Status MalformedReply() {
  return absl::DataLossError("the replica sent a reply of the wrong size");
}

absl::Duration TimeoutOf(const ReplicasOptions& client,
                         const ServingCallOptions& call) {
  const auto limit =
      call.deadline.count() != 0 ? call.deadline : client.deadline;
  return std::min(absl::FromChrono(limit), absl::Hours(24));
}

// The requests of one call, which share a deadline and a version.
class PinnedCall {
 public:
  PinnedCall(serving::ReplicaSet& replicas, const ReplicasOptions& client,
             const ServingCallOptions& options)
      : replicas_(replicas),
        model_(client.model),
        version_(options.version),
        snapshot_id_(options.snapshot_id),
        policy_{.timeout = TimeoutOf(client, options),
                .cancelled = options.cancelled},
        deadline_(clock_.Now() + policy_.timeout) {}

  template <typename Request, typename Reply>
  absl::Status Send(const char* method, Request& request, Reply& reply) {
    v1::ServingTarget& target = *request.mutable_target();
    target.set_version(version_);
    target.set_snapshot_id(snapshot_id_);
    target.set_model(model_);
    target.set_fail_fast(true);
    // A replica refuses a larger message as if it were merely busy.
    if (request.ByteSizeLong() > serving::kRequestBytesMax) {
      return absl::InvalidArgumentError("a name in the request is too long");
    }
    serving::ReplicaCall call = {&replicas_, &request, &reply};
    absl::Status status = serving::CallReplicas(method, {&call, 1}, policy_);
    policy_.timeout = deadline_ - clock_.Now();
    if (status.ok()) version_ = reply.version();
    if (!absl::IsUnimplemented(status)) return status;
    return absl::FailedPreconditionError(
        "the address is not that of a serving replica (`paramo serve`)");
  }

  uint64_t version() const { return version_; }

 private:
  const SteadyClock clock_;
  serving::ReplicaSet& replicas_;
  const std::string& model_;
  uint64_t version_;
  const uint64_t snapshot_id_;
  serving::CallPolicy policy_;
  const absl::Duration deadline_;
};

// Appends the rows of one request. Errors: OUT_OF_RANGE if it is too large.
absl::Status LookupOnce(PinnedCall& call, std::span<const ServedKeys> tables,
                        std::span<ServedRows> rows) {
  v1::LookupRequest request;
  size_t keys = 0;
  for (const ServedKeys& table : tables) {
    keys += table.keys.size();
    if (keys > serving::kLookupKeysMax) return absl::OutOfRangeError("");
    auto& part = *request.add_tables();
    part.set_name(table.table);
    part.mutable_keys()->Add(table.keys.begin(), table.keys.end());
  }
  v1::LookupReply reply;
  PARAMO_RETURN_IF_ERROR(call.Send("Lookup", request, reply));
  if (reply.tables_size() != request.tables_size()) return MalformedReply();
  for (size_t i = 0; i < tables.size(); ++i) {
    const auto& part = reply.tables(i);
    const size_t floats = tables[i].keys.size() * part.dim();
    if (part.dim() == 0 || part.found().size() != tables[i].keys.size() ||
        part.values().size() != floats * sizeof(float) ||
        (rows[i].dim != 0 && rows[i].dim != part.dim())) {
      return MalformedReply();
    }
    ServedRows& out = rows[i];
    out.dim = part.dim();
    if (floats == 0) continue;
    out.found.insert(out.found.end(), part.found().begin(), part.found().end());
    out.values.resize(out.values.size() + floats);
    std::memcpy(&out.values[out.values.size() - floats], part.values().data(),
                part.values().size());
  }
  return absl::OkStatus();
}

absl::Status LookupInParts(PinnedCall& call, std::span<const ServedKeys> tables,
                           std::span<ServedRows> rows) {
  // A request without keys returns the row sizes.
  std::vector<ServedKeys> parts(tables.begin(), tables.end());
  for (ServedKeys& part : parts) part.keys = {};
  PARAMO_RETURN_IF_ERROR(LookupOnce(call, parts, rows));
  for (size_t i = 0; i < tables.size(); ++i) {
    const std::span<const uint64_t> keys = tables[i].keys;
    const size_t step = std::clamp<size_t>(
        serving::kLookupValueBytesMax / 4 / (rows[i].dim * sizeof(float)), 1,
        serving::kLookupKeysMax);
    rows[i].values.reserve(keys.size() * rows[i].dim);
    for (size_t first = 0; first < keys.size(); first += step) {
      parts[i].keys = keys.subspan(first, std::min(step, keys.size() - first));
      PARAMO_RETURN_IF_ERROR(LookupOnce(call, {&parts[i], 1}, {&rows[i], 1}));
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<TopKRows> RowsOfReply(const v1::RetrieveReply& reply) {
  const int64_t total =
      std::accumulate(reply.counts().begin(), reply.counts().end(), int64_t{0});
  TopKRows rows;
  rows.version = reply.version();
  for (const uint32_t count : reply.counts()) {
    rows.columns = std::max<size_t>(rows.columns, count);
  }
  if (reply.keys_size() != total || reply.scores_size() != total ||
      rows.columns * reply.counts_size() > kTopKElementsMax) {
    return MalformedReply();
  }
  int next = 0;
  for (const uint32_t count : reply.counts()) {
    const size_t end = rows.keys.size() + rows.columns;
    for (uint32_t i = 0; i < count; ++i, ++next) {
      rows.keys.push_back(reply.keys(next));
      rows.scores.push_back(reply.scores(next));
    }
    rows.keys.resize(end, TopKRows::kNoKey);
    rows.scores.resize(end, -INFINITY);
  }
  return rows;
}

absl::StatusOr<TopKRows> Retrieve(PinnedCall& call,
                                  const ServedSearch& search) {
  size_t filter_keys =
      search.exclude.size() + (search.allow ? search.allow->size() : 0);
  for (const auto& keys : search.exclude_each) filter_keys += keys.size();
  if (search.queries.size() > kTopKElementsMax ||
      filter_keys > kFilterKeysMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the search has ", search.queries.size(), " query elements and ",
        filter_keys, " keys to allow or exclude; the limits are ",
        kTopKElementsMax, " and ", kFilterKeysMax));
  }
  v1::RetrieveRequest request;
  request.set_table(search.table);
  request.mutable_queries()->Add(search.queries.begin(), search.queries.end());
  request.set_k(search.k);
  if (search.metric == TopKOptions::Metric::kCosine) {
    request.set_metric(v1::RetrieveRequest::COSINE);
  }
  if (search.allow.has_value()) {
    request.mutable_allow()->mutable_keys()->Add(search.allow->begin(),
                                                 search.allow->end());
  }
  request.mutable_exclude()->mutable_keys()->Add(search.exclude.begin(),
                                                 search.exclude.end());
  for (const auto& keys : search.exclude_each) {
    request.add_exclude_each()->mutable_keys()->Add(keys.begin(), keys.end());
  }
  request.set_approximate(search.approximate);
  request.set_effort(search.effort);
  request.set_dim(search.dim);
  v1::RetrieveReply reply;
  PARAMO_RETURN_IF_ERROR(call.Send("Retrieve", request, reply));
  // A serving process does not report its release in any other way.
  if (!reply.excluded_each()) {
    return absl::FailedPreconditionError(
        "a serving process runs a release that is too old; upgrade all of "
        "them");
  }
  return RowsOfReply(reply);
}

}  // namespace

inline namespace sdk {

Result<Replicas> Replicas::Open(ReplicasOptions options) {
  const auto parsed = ParseAddressList(options.addresses);
  if (!parsed.ok()) return ServingError("connect", parsed.status());
  if (options.deadline.count() <= 0) {
    return Status(Code::kInvalidArgument, "the deadline must be above 0");
  }
  const char* tls_dir = std::getenv("PARAMO_TLS_DIR");
  const auto credentials = tls::Credentials::Open(
      options.tls_dir.value_or(tls_dir == nullptr ? "" : tls_dir));
  if (!credentials.ok()) return ServingError("connect", credentials.status());
  std::vector<std::string> addresses(parsed->size());
  std::ranges::transform(*parsed, addresses.begin(), &Address::ToString);
  return Replicas(std::move(options), std::make_shared<serving::ReplicaSet>(
                                          std::move(addresses), *credentials));
}

Replicas::Replicas(ReplicasOptions options,
                   std::shared_ptr<serving::ReplicaSet> set)
    : options_(std::move(options)), set_(std::move(set)) {}

Result<ServedVersion> Replicas::Describe(
    const ServingCallOptions& options) const {
  PinnedCall call(*set_, options_, options);
  v1::DescribeVersionRequest request;
  v1::DescribeVersionReply reply;
  const absl::Status status = call.Send("DescribeVersion", request, reply);
  if (!status.ok()) return ServingError("describe a version", status);
  ServedVersion result;
  result.version = reply.version();
  result.snapshot_id = reply.snapshot_id();
  result.model = reply.model();
  result.manifest = reply.manifest();
  for (const auto& table : reply.tables()) {
    result.tables[table.name()] = {table.dim(),
                                   table.rows(),
                                   {table.shape().begin(), table.shape().end()},
                                   table.seed()};
  }
  for (const auto& record : reply.records()) {
    result.records[record.name()] = {record.version(), record.size()};
  }
  return result;
}

Result<ServedLookup> Replicas::Lookup(std::span<const ServedKeys> tables,
                                      const ServingCallOptions& options) const {
  PinnedCall call(*set_, options_, options);
  std::vector<ServedRows> rows(tables.size());
  absl::Status status = LookupOnce(call, tables, rows);
  if (absl::IsOutOfRange(status)) status = LookupInParts(call, tables, rows);
  if (!status.ok()) return ServingError("lookup", status);
  return ServedLookup{call.version(), std::move(rows)};
}

Result<std::string> Replicas::ReadRecord(
    const std::string& name, const ServingCallOptions& options) const {
  PinnedCall call(*set_, options_, options);
  v1::ReadRecordRequest request;
  request.set_name(name);
  std::string value;
  for (;;) {
    request.set_offset(value.size());
    v1::ReadRecordReply reply;
    const absl::Status status = call.Send("ReadRecord", request, reply);
    if (!status.ok()) return ServingError("read a record", status);
    value += reply.data();
    if (value.size() >= reply.size()) return value;
  }
}

Result<TopKRows> Replicas::TopK(const ServedSearch& search,
                                const ServingCallOptions& options) const {
  PinnedCall call(*set_, options_, options);
  absl::StatusOr<TopKRows> rows = Retrieve(call, search);
  if (!rows.ok()) return ServingError("topk", rows.status());
  return *std::move(rows);
}

std::vector<ServingStatus> Replicas::FetchStatus(
    const ServingCallOptions& options) const {
  const std::vector<std::string>& addresses = set_->addresses();
  const v1::DescribeReplicaRequest request;
  std::deque<serving::ReplicaSet> singles;
  std::vector<v1::DescribeReplicaReply> replies(addresses.size());
  std::vector<serving::ReplicaCall> calls(addresses.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    singles.emplace_back(std::vector{addresses[i]}, set_->tls());
    calls[i] = {&singles.back(), &request, &replies[i]};
  }
  serving::CallReplicas("DescribeReplica", std::span(calls),
                        {.timeout = TimeoutOf(options_, options),
                         .repeats = false,
                         .cancelled = options.cancelled})
      .IgnoreError();
  std::vector<ServingStatus> result(calls.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    const v1::DescribeReplicaReply& reply = replies[i];
    const absl::Status& status = calls[i].status;
    result[i] = {.address = addresses[i],
                 .model = reply.model(),
                 .alias = reply.alias(),
                 .shard = reply.shard(),
                 .shard_count = reply.shard_count(),
                 .version = reply.version(),
                 .wanted_version = reply.wanted_version(),
                 .loaded = {reply.loaded().begin(), reply.loaded().end()},
                 .problem = status.ok() ? reply.problem() : ToString(status),
                 .memory_bytes = reply.memory_bytes(),
                 .disk_bytes = reply.disk_bytes(),
                 .rows_read = reply.rows_read(),
                 .code = static_cast<Code>(status.code())};
  }
  return result;
}

}  // namespace sdk
}  // namespace paramo
