// Table::TopK: asks each server for the best rows of one page after another,
// and merges the answers. A page covers as many shards as the server has time
// for.
#include "paramo/topk.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <numeric>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "client/core/calls/errors.h"
#include "client/core/core.h"
#include "client/core/lifetime/caller.h"
#include "client/core/primary_call.h"
#include "common/base/in_parallel.h"
#include "common/base/mutex.h"
#include "common/ranking/best_rows.h"
#include "common/ranking/queries.h"
#include "common/ranking/search_filter.h"
#include "common/routing/routing.h"
#include "paramo/table.h"
#include "paramo/v1/search.pb.h"

namespace paramo {
namespace {

constexpr size_t kSearchThreadsMax = 64;

// Returns the shards of each thread. A server gets one request at a time, so
// that a search takes one of its cores.
std::vector<std::vector<ShardId>> GroupByServer(const ShardMap& map) {
  std::map<uint32_t, std::vector<ShardId>> by_server;
  for (ShardId shard = 0; shard < map.shard_count(); ++shard) {
    by_server[map.shard(shard).server].push_back(shard);
  }
  std::vector<std::vector<ShardId>> groups(
      std::min(by_server.size(), kSearchThreadsMax));
  for (size_t i = 0; const auto& [server, shards] : by_server) {
    groups[i++ % groups.size()].append_range(shards);
  }
  return groups;
}

// Holds the state of one call. Threads: SearchShards from several at once.
class TopKSearch {
 public:
  TopKSearch(client::Core& core, const Table& table,
             std::span<const float> queries, size_t k,
             const TopKOptions& options, const SearchFilter& filter)
      : core_(core),
        table_(table),
        options_(options),
        filter_(filter),
        best_(queries.size() / table.dim(), BestRows(k)) {
    first_request_.set_table(table.info().id);
    first_request_.mutable_queries()->Add(queries.begin(), queries.end());
    first_request_.set_k(k);
    first_request_.set_similarity(options.metric == TopKOptions::Metric::kCosine
                                      ? v1::TopKRequest::COSINE
                                      : v1::TopKRequest::DOT);
  }

  // Stops at the first error of any thread.
  void SearchShards(std::vector<ShardId> shards);
  Result<TopKRows> Finish();

 private:
  ShardId ShardOfKey(Key key) const {
    return ShardOf(first_request_.table(), key, core_.shard_count());
  }
  void DropShardsWithoutCandidates(std::vector<ShardId>& shards) const;
  void SetShards(std::span<const ShardId> shards,
                 v1::TopKRequest& request) const;
  bool StartPage(v1::TopKRequest& request);
  Status FetchPage(const v1::TopKRequest& request, v1::TopKReply& reply) const;
  Status Merge(const v1::TopKRequest& request, const v1::TopKReply& reply)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  Status Failure(const absl::Status& status) const {
    return client::FromAbsl(status, "topk", table_.name());
  }

  client::Core& core_;
  const Table& table_;
  const TopKOptions& options_;
  const SearchFilter& filter_;
  v1::TopKRequest first_request_;

  Mutex mu_;
  std::vector<BestRows> best_ ABSL_GUARDED_BY(mu_);
  Status status_ ABSL_GUARDED_BY(mu_);
};

void TopKSearch::SearchShards(std::vector<ShardId> shards) {
  DropShardsWithoutCandidates(shards);
  v1::TopKRequest request = first_request_;
  for (std::span<const ShardId> left = shards; !left.empty();) {
    SetShards(left, request);
    if (!StartPage(request)) return;
    v1::TopKReply reply;
    const Status fetched = FetchPage(request, reply);
    MutexLock lock(mu_);
    if (status_.ok()) status_ = fetched.ok() ? Merge(request, reply) : fetched;
    if (!status_.ok()) return;
    left = left.subspan(reply.further_reached() + (reply.has_next() ? 0 : 1));
    request.clear_cursor();
    if (reply.has_next()) *request.mutable_cursor() = reply.next();
  }
}

void TopKSearch::DropShardsWithoutCandidates(
    std::vector<ShardId>& shards) const {
  if (!filter_.allows_only()) return;
  std::vector<bool> has_keys(core_.shard_count());
  for (const Key key : filter_.keys()) has_keys[ShardOfKey(key)] = true;
  std::erase_if(shards, [&](ShardId shard) { return !has_keys[shard]; });
}

// Gives `request` the shards, and the filter's keys that belong to them.
void TopKSearch::SetShards(std::span<const ShardId> shards,
                           v1::TopKRequest& request) const {
  request.set_shard(shards.front());
  request.mutable_further_shards()->Assign(shards.begin() + 1, shards.end());
  std::vector<bool> is_named(core_.shard_count());
  for (const ShardId shard : shards) is_named[shard] = true;
  const auto choose = [&](std::span<const Key> keys, auto& chosen) {
    chosen.Clear();
    for (const Key key : keys) {
      if (is_named[ShardOfKey(key)]) chosen.Add(key);
    }
  };
  choose(filter_.keys(), filter_.allows_only()
                             ? *request.mutable_allow()->mutable_keys()
                             : *request.mutable_exclude());
  request.clear_exclude_each();
  for (const std::vector<uint64_t>& excluded : options_.exclude_each) {
    choose(excluded, *request.add_exclude_each()->mutable_keys());
  }
}

// Sets the floors of `request`, so that the server returns only the rows that
// can still be among the best. Returns false if the search has failed.
bool TopKSearch::StartPage(v1::TopKRequest& request) {
  MutexLock lock(mu_);
  request.clear_floors();
  for (const BestRows& rows : best_) request.add_floors(rows.floor());
  return status_.ok();
}

Status TopKSearch::FetchPage(const v1::TopKRequest& request,
                             v1::TopKReply& reply) const {
  return client::AskPrimary(
      core_, table_,
      {.shard = request.shard(),
       .action = "topk",
       .deadline = options_.deadline,
       .cancelled = options_.cancelled},
      [&](const std::string& address, absl::Duration timeout,
          const client::Control::KeepWaiting& keep_waiting) {
        const client::Answer<v1::TopKReply> answer =
            core_.control().TopK(address, request, timeout, keep_waiting);
        if (answer.ok()) reply.Swap(answer->get());
        return answer.status();
      });
}

Status TopKSearch::Merge(const v1::TopKRequest& request,
                         const v1::TopKReply& reply) {
  const uint64_t total = std::accumulate(reply.counts().begin(),
                                         reply.counts().end(), uint64_t{0});
  if (std::cmp_not_equal(reply.counts_size(), best_.size()) ||
      std::cmp_not_equal(reply.keys_size(), total) ||
      std::cmp_not_equal(reply.scores_size(), total) ||
      std::cmp_greater(reply.further_reached(),
                       request.further_shards_size()) ||
      std::ranges::any_of(reply.scores(),
                          [](float score) { return std::isnan(score); })) {
    return Failure(absl::DataLossError("a server's answer is malformed"));
  }
  int next = 0;
  for (int query = 0; query < reply.counts_size(); ++query) {
    for (uint32_t i = 0; i < reply.counts(query); ++i, ++next) {
      best_[query].Add({reply.keys(next), reply.scores(next)});
    }
    best_[query].Sorted();  // raises the floor for the next page
  }
  return {};
}

Result<TopKRows> TopKSearch::Finish() {
  MutexLock lock(mu_);
  if (!status_.ok()) return status_;
  TopKRows result;
  if (best_.empty()) result.columns = first_request_.k();
  for (BestRows& rows : best_) {
    result.columns = std::max(result.columns, rows.Sorted().size());
  }
  for (BestRows& rows : best_) {
    const size_t end = result.keys.size() + result.columns;
    for (const ScoredRow& row : rows.Sorted()) {
      result.keys.push_back(row.key);
      result.scores.push_back(row.score);
    }
    result.keys.resize(end, TopKRows::kNoKey);
    result.scores.resize(end, -INFINITY);
  }
  return result;
}

}  // namespace

inline namespace sdk {

Result<TopKRows> Table::TopK(std::span<const float> queries, size_t k,
                             const TopKOptions& options) const {
  const absl::Status valid =
      CheckQueries({queries.data(), queries.size()}, dim(), k);
  if (!valid.ok()) return client::FromAbsl(valid, "topk", name());
  const auto filter =
      SearchFilter::Create(options.allow, options.exclude, options.exclude_each,
                           queries.size() / dim());
  if (!filter.ok()) return client::FromAbsl(filter.status(), "topk", name());
  client::Core& core = *handle_->core;
  if (Status bad = client::CheckMayBlock(); !bad.ok()) return bad;
  if (Status bad = core.CheckOpen(); !bad.ok()) return bad;
  TopKSearch search(core, *this, queries, k, options, *filter);
  if (queries.empty()) return search.Finish();
  const auto groups = GroupByServer(*core.view().map());
  const auto search_group = [&](size_t i) {
    search.SearchShards(groups[i]);
    return absl::OkStatus();
  };
  InParallel(groups.size(), search_group, groups.size());
  return search.Finish();
}

}  // namespace sdk
}  // namespace paramo
