#include "server/serving/requests.h"

#include <algorithm>
#include <atomic>
#include <bit>
#include <future>
#include <numeric>
#include <span>
#include <utility>

#include "absl/hash/hash.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/ranking/queries.h"
#include "paramo/v1/serving.pb.h"

namespace paramo::serving {
namespace {

absl::StatusOr<Retrieval> CheckRetrieval(const v1::RetrieveRequest& request,
                                         const LayeredTable& table,
                                         const std::string& address) {
  if (request.dim() != 0 && request.dim() != table.dim) {
    return absl::InvalidArgumentError(
        absl::StrCat("the queries have ", request.dim(), " columns, but table ",
                     table.name, " has dim ", table.dim));
  }
  PARAMO_RETURN_IF_ERROR(
      CheckQueries(SpanOf(request.queries()), table.dim, request.k()));
  if (!v1::RetrieveRequest::Metric_IsValid(request.metric())) {
    return absl::InvalidArgumentError("the metric must be DOT or COSINE");
  }
  const bool cosine = request.metric() == v1::RetrieveRequest::COSINE;
  Retrieval retrieval = {
      .queries = SpanOf(request.queries()),
      .k = request.k(),
      .similarity = cosine ? Similarity::kCosine : Similarity::kDot,
      .effort = request.effort()};
  if (request.approximate() && table.indexed_for != retrieval.similarity) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the table has no index for this metric", address.empty() ? "" : " on ",
        address, "; start every serving process with --approximate ",
        table.name, cosine ? ":cosine" : ":dot"));
  }
  PARAMO_ASSIGN_OR_RETURN(
      retrieval.filter,
      SearchFilter::Of(request, SpanOf(request.exclude().keys()),
                       request.queries_size() / table.dim));
  return retrieval;
}

absl::StatusOr<std::vector<v1::RetrieveReply>> ForwardRetrieval(
    const RequestScope& scope, const v1::RetrieveRequest& request,
    std::atomic<bool>& failed) {
  const Sharding& sharding = scope.peers.sharding();
  std::vector<v1::RetrieveRequest> requests(sharding.count - 1, request);
  std::vector<v1::RetrieveReply> replies(requests.size());
  std::vector<ReplicaCall> calls(requests.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    const uint32_t shard = i < sharding.shard ? i : i + 1;
    scope.SetForwardTarget(shard, *requests[i].mutable_target());
    calls[i] = {&scope.peers.OfShard(shard), &requests[i], &replies[i]};
  }
  CallPolicy policy = scope.forwarding;
  policy.cancelled = [&] { return failed || scope.forwarding.cancelled(); };
  absl::Status status = CallReplicas("Retrieve", std::span(calls), policy);
  if (status.ok()) return replies;
  failed = true;
  return status;
}

absl::Status MergeRetrieved(const v1::RetrieveReply& reply,
                            std::vector<BestRows>& best) {
  const int64_t total =
      std::accumulate(reply.counts().begin(), reply.counts().end(), int64_t{0});
  if (std::cmp_not_equal(reply.counts_size(), best.size()) ||
      reply.keys_size() != total || reply.scores_size() != total) {
    return MalformedPeerReply();
  }
  int at = 0;
  for (size_t query = 0; query < best.size(); ++query) {
    for (uint32_t i = 0; i < reply.counts(query); ++i, ++at) {
      best[query].Add({reply.keys(at), reply.scores(at)});
    }
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status RequestScope::CheckAccess(const std::string& name) const {
  // A replica checks its own caller before it forwards.
  if (is_forwarded && caller.role == tls::kNode) return absl::OkStatus();
  return caller.CheckName(name);
}

absl::StatusOr<const LayeredTable*> RequestScope::OpenTable(
    const std::string& name) const {
  PARAMO_ASSIGN_OR_RETURN(const LayeredTable* table, version->FindTable(name));
  PARAMO_RETURN_IF_ERROR(CheckAccess(table->name));
  return table;
}

absl::Status RequestScope::Reserve(size_t bytes) {
  if (ChargeRequest(budget, bytes, charge)) return absl::OkStatus();
  queue.NoteShortage();
  return absl::ResourceExhaustedError(
      "too many requests are in progress; add replicas or raise their "
      "--memory-limit");
}

WorkQueue::Demand RequestScope::Demand(WorkQueue::Size size) const {
  return {forwarding.timeout,
          is_forwarded ? WorkQueue::Origin::kPeer : WorkQueue::Origin::kClient,
          size};
}

void RequestScope::SetForwardTarget(uint32_t shard,
                                    v1::ServingTarget& target) const {
  target.set_version(version->number);
  target.set_snapshot_id(version->snapshot_id);
  target.set_fail_fast(true);
  target.set_shard(shard);
  target.set_shard_count(peers.sharding().count);
}

absl::Status MalformedPeerReply() {
  return absl::DataLossError("another replica sent a reply of the wrong size");
}

WorkQueue::Size MeasureSearch(const v1::RetrieveRequest& request) {
  const auto scale = [](size_t count) { return std::bit_width(count); };
  const size_t elements = std::max(request.queries_size(), 1);
  return {.kind = absl::HashOf(
              request.table(), request.approximate(), request.has_allow(),
              scale(request.allow().keys_size()), scale(request.k()),
              scale(request.effort()), scale(elements)),
          .units = static_cast<double>(elements)};
}

absl::Status AnswerRetrieve(RequestScope& scope,
                            const v1::RetrieveRequest& request,
                            v1::RetrieveReply& reply) {
  PARAMO_ASSIGN_OR_RETURN(const auto* table, scope.OpenTable(request.table()));
  PARAMO_ASSIGN_OR_RETURN(
      const Retrieval retrieval,
      CheckRetrieval(request, *table, scope.peers.own_address()));
  const size_t queries = retrieval.queries.size() / table->dim;
  const size_t shards = scope.is_forwarded ? 1 : table->sharding.count;
  // Two sets of 2 k candidates per query, and the messages of each shard.
  PARAMO_RETURN_IF_ERROR(
      scope.Reserve((4 + shards) * queries * retrieval.k * sizeof(ScoredRow) +
                    (2 + shards) * request.ByteSizeLong()));
  WorkQueue::Turn turn(scope.queue);
  PARAMO_RETURN_IF_ERROR(turn.Join(scope.Demand(MeasureSearch(request))));
  // A failure here or on another shard stops the other part.
  std::atomic<bool> failed = false;
  const auto is_useless = [&] {
    return failed || scope.forwarding.cancelled();
  };
  std::future<absl::StatusOr<std::vector<v1::RetrieveReply>>> others;
  if (shards > 1) {
    others =
        std::async([&] { return ForwardRetrieval(scope, request, failed); });
  }
  const Continue proceed = [&] {
    return is_useless() ? absl::CancelledError() : absl::OkStatus();
  };
  std::vector<BestRows> best;
  absl::Status searched = turn.Await(is_useless);
  if (searched.ok()) {
    FaultPoint("serve.search.running");
    auto found = table->Retrieve(retrieval, request.approximate(), proceed);
    searched = found.status();
    if (found.ok()) best = *std::move(found);
  }
  turn.End();
  // If another shard has failed first, its error is returned below.
  if (!searched.ok() && !failed.exchange(true)) return searched;
  reply.set_excluded_each(true);
  if (others.valid()) {
    PARAMO_ASSIGN_OR_RETURN(const auto replies, others.get());
    PARAMO_RETURN_IF_ERROR(searched);
    for (const v1::RetrieveReply& other : replies) {
      PARAMO_RETURN_IF_ERROR(MergeRetrieved(other, best));
    }
  }
  for (BestRows& rows : best) {
    reply.add_counts(rows.Sorted().size());
    for (const ScoredRow& row : rows.Sorted()) {
      reply.add_keys(row.key);
      reply.add_scores(row.score);
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo::serving
