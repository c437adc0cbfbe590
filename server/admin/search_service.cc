#include "server/admin/search_service.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <span>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/random/random.h"
#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/ranking/queries.h"
#include "common/ranking/scorer.h"
#include "common/ranking/search_filter.h"
#include "common/routing/routing.h"
#include "paramo/v1/search.pb.h"
#include "server/service/blocking_method.h"
#include "server/service/run_on.h"
#include "server/table/value_scan.h"

namespace paramo {
namespace {

// A page ends with the first batch after this long.
constexpr std::chrono::milliseconds kPageTime{100};

// Copying it holds the strand for about 50 us.
constexpr size_t kBatchBytes = size_t{256} << 10;

// Looking them up holds the strand for about as long.
constexpr size_t kBatchKeys = 256;

// Allowed keys are looked up if scoring them takes at most this many
// multiplications, which fit into a page.
constexpr size_t kLookupWorkMax = size_t{1} << 30;

absl::Status NotServed(ShardId shard) {
  return absl::UnavailableError(
      absl::StrCat("shard ", shard, " is not served here; ask its primary"));
}

// Runs `read` on the shard's strand.
absl::Status WithTable(
    Shard& shard, TableId id,
    absl::FunctionRef<absl::Status(const TableShard&)> read) {
  absl::Status status;
  RunOn(shard, [&] {
    const TableShard* table = shard.table(id);
    if (!shard.serving()) {
      status = NotServed(shard.id());
    } else if (table == nullptr) {
      status = absl::NotFoundError(absl::StrCat("no table with id ", id));
    } else {
      status = read(*table);
    }
  });
  return status;
}

// A replica's tables are replaced only while it is not the primary, so a
// position stays valid for as long as this number does. On the strand.
uint64_t SourceOf(const Shard& shard, uint64_t nonce) {
  const Replica& replica = shard.replica();
  return Mix64(Mix64(nonce ^ replica.history()) + replica.config().term);
}

absl::Status CheckRequest(const v1::TopKRequest& request, uint32_t dim) {
  PARAMO_RETURN_IF_ERROR(
      CheckQueries(SpanOf(request.queries()), dim, request.k()));
  if (!v1::TopKRequest::Similarity_IsValid(request.similarity())) {
    return absl::InvalidArgumentError("the similarity is unknown");
  }
  const auto& floors = request.floors();
  if (floors.empty() ||
      (std::cmp_equal(floors.size(), request.queries_size() / dim) &&
       absl::c_none_of(floors, [](float f) { return std::isnan(f); }))) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError("floors must hold one number per query");
}

std::vector<BestRows> EmptyResults(const v1::TopKRequest& request,
                                   uint32_t dim) {
  std::vector<BestRows> best;
  for (const float floor : request.floors()) {
    best.emplace_back(request.k(), floor);
  }
  best.resize(request.queries_size() / dim, BestRows(request.k()));
  return best;
}

ValueScan::Position PositionOf(const v1::TopKCursor* cursor, uint64_t source) {
  if (cursor == nullptr || cursor->source() != source) return {};
  return {.slots_left = cursor->slots_left(),
          .reads_store = cursor->reads_store(),
          .next_key = cursor->next_key()};
}

// For one query, testing a row costs less than copying it.
ValueScan::Screen ScreenFor(const Scorer& scorer,
                            const std::vector<BestRows>& best) {
  if (best.size() != 1) return nullptr;
  return [&scorer, rows = best.data()](const auto& values) {
    return scorer.MayReach(values, rows->floor());
  };
}

void FillCursor(const ValueScan::Position& position, uint64_t source,
                v1::TopKCursor& cursor) {
  cursor.set_source(source);
  cursor.set_slots_left(position.slots_left);
  cursor.set_reads_store(position.reads_store);
  cursor.set_next_key(position.next_key);
}

// Ranks the rows of one request, shard by shard. Threads: one.
class SearchPage {
 public:
  // `request` has passed CheckRequest. It and `filter` must outlive the page.
  SearchPage(const v1::TopKRequest& request, const SearchFilter& filter,
             uint32_t dim, uint32_t shard_count, uint64_t nonce);

  // Scores the shard's rows from `from` on, until they or the time run out.
  // Sets the reply's `next` in the latter case.
  absl::Status Search(Shard& shard, const v1::TopKCursor* from,
                      v1::TopKReply& reply);
  bool has_time() const { return std::chrono::steady_clock::now() < end_; }
  void FillRows(v1::TopKReply& reply);

 private:
  absl::StatusOr<bool> ScoreAllowed(Shard& shard);
  void ScoreBatch();

  const v1::TopKRequest& request_;
  const SearchFilter& filter_;
  const uint64_t nonce_;
  const std::chrono::steady_clock::time_point end_ =
      std::chrono::steady_clock::now() + kPageTime;
  std::vector<std::vector<Key>> allowed_;  // by shard; empty without `allow`
  Scorer scorer_;
  std::vector<BestRows> best_;
  ValueScan::Batch batch_;
};

SearchPage::SearchPage(const v1::TopKRequest& request,
                       const SearchFilter& filter, uint32_t dim,
                       uint32_t shard_count, uint64_t nonce)
    : request_(request),
      filter_(filter),
      nonce_(nonce),
      scorer_(SpanOf(request.queries()), dim,
              request.similarity() == v1::TopKRequest::COSINE
                  ? Similarity::kCosine
                  : Similarity::kDot),
      best_(EmptyResults(request, dim)) {
  if (!filter.allows_only()) return;
  allowed_.resize(shard_count);
  for (const Key key : filter.keys()) {
    allowed_[ShardOf(request.table(), key, shard_count)].push_back(key);
  }
}

absl::Status SearchPage::Search(Shard& shard, const v1::TopKCursor* from,
                                v1::TopKReply& reply) {
  if (filter_.allows_only() && from == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(const bool is_complete, ScoreAllowed(shard));
    if (is_complete) return absl::OkStatus();
  }
  uint64_t source = 0;
  const auto open = [&](const TableShard&) {
    source = SourceOf(shard, nonce_);
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(WithTable(shard, request_.table(), open));
  ValueScan scan(kBatchBytes, PositionOf(from, source),
                 ScreenFor(scorer_, best_));
  const auto take = [&](const TableShard& table) {
    return SourceOf(shard, nonce_) == source ? scan.Take(table, batch_)
                                             : NotServed(shard.id());
  };
  // The first batch from the store is empty, so a page takes at least two.
  for (int batches = 0; !scan.done() && (batches < 2 || has_time());
       ++batches) {
    PARAMO_RETURN_IF_ERROR(Annotate(scan.Prepare(), "reading evicted rows"));
    PARAMO_RETURN_IF_ERROR(WithTable(shard, request_.table(), take));
    ScoreBatch();
  }
  if (!scan.done()) FillCursor(scan.position(), source, *reply.mutable_next());
  return absl::OkStatus();
}

void SearchPage::FillRows(v1::TopKReply& reply) {
  for (BestRows& of_query : best_) {
    const std::span<const ScoredRow> rows = of_query.Sorted();
    reply.add_counts(rows.size());
    for (const ScoredRow& row : rows) {
      reply.add_keys(row.key);
      reply.add_scores(row.score);
    }
  }
}

// Scores the allowed rows by key. Returns false if the shard needs a scan.
absl::StatusOr<bool> SearchPage::ScoreAllowed(Shard& shard) {
  std::span<const Key> keys = allowed_[shard.id()];
  bool in_memory = keys.size() * request_.queries_size() <= kLookupWorkMax;
  const auto take = [&](const TableShard& table) {
    const size_t fitting = kBatchBytes / (table.config().dim * sizeof(float));
    const auto some =
        SliceUpTo(keys, 0, std::clamp<size_t>(fitting, 1, kBatchKeys));
    in_memory = ValueScan::TakeKeys(table, some, batch_);
    keys = keys.subspan(some.size());
    return absl::OkStatus();
  };
  while (in_memory && !keys.empty()) {
    PARAMO_RETURN_IF_ERROR(WithTable(shard, request_.table(), take));
    ScoreBatch();
  }
  return in_memory;
}

void SearchPage::ScoreBatch() {
  scorer_.Score(
      batch_.keys, batch_.values, std::span(best_),
      [&](size_t query, Key key) { return filter_.Passes(query, key); });
}

}  // namespace

SearchService::SearchService(MetricsRegistry& metrics, Shards shards)
    : shards_(std::move(shards)),
      nonce_(absl::Uniform<uint64_t>(absl::BitGen())),
      denials_(metrics),
      pages_(metrics.AddCounter("paramo_search_pages_total",
                                "Requests for a page of a top-k search.")) {}

absl::Status SearchService::TopK(const v1::TopKRequest& request,
                                 v1::TopKReply& reply,
                                 const tls::Identity& caller) {
  pages_.Add(1);
  const std::vector<Shard*> shards = shards_();
  if (request.shard() >= shards.size()) return NotServed(request.shard());
  Shard& shard = *shards[request.shard()];
  uint32_t dim = 0;
  const auto open = [&](const TableShard& table) {
    dim = table.config().dim;
    return caller.CheckName(table.config().name);
  };
  PARAMO_RETURN_IF_ERROR(
      denials_.Record(caller, "TopK", WithTable(shard, request.table(), open)));
  PARAMO_RETURN_IF_ERROR(CheckRequest(request, dim));
  PARAMO_ASSIGN_OR_RETURN(const SearchFilter filter,
                          SearchFilter::Of(request, SpanOf(request.exclude()),
                                           request.queries_size() / dim));

  SearchPage page(request, filter, dim, shards.size(), nonce_);
  PARAMO_RETURN_IF_ERROR(page.Search(
      shard, request.has_cursor() ? &request.cursor() : nullptr, reply));
  for (const ShardId id : request.further_shards()) {
    // The client gets a shard's error when it begins a page there.
    if (reply.has_next() || !page.has_time() || id >= shards.size() ||
        !page.Search(*shards[id], nullptr, reply).ok()) {
      break;
    }
    reply.set_further_reached(reply.further_reached() + 1);
  }
  page.FillRows(reply);
  return absl::OkStatus();
}

SideService SearchService::Service() {
  return {"paramo.v1.Search",
          {BlockingMethod("TopK", this, &SearchService::TopK, running_)}};
}

}  // namespace paramo
