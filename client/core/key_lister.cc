#include "client/core/key_lister.h"

#include <algorithm>
#include <atomic>
#include <iterator>
#include <thread>
#include <utility>

#include "client/core/core.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"

namespace paramo::client {
namespace {

constexpr size_t kServersAheadMax = 64;  // each takes a thread

// How long a hung server can delay the keys of another one, once per listing.
constexpr absl::Duration kReadAheadTimeout = absl::Seconds(2);

}  // namespace

KeyLister::KeyLister(Core& core, Table table, PrimaryCall call)
    : core_(core), table_(std::move(table)), call_(std::move(call)) {}

Status KeyLister::Next(std::vector<uint64_t>& keys) {
  if (!pages_.contains(shard_)) PARAMO_RETURN_IF_ERROR(FetchPages());
  const Page page = std::move(pages_.extract(shard_).mapped());
  const size_t kept = keys.size();
  const size_t count = page.keys.size() / sizeof(Key);
  keys.resize(kept + count);
  page.keys.copy(reinterpret_cast<char*>(keys.data() + kept),
                 count * sizeof(Key));
  page_keys_max_ = std::max(page_keys_max_, count);
  from_ = page.more ? page.next : 0;
  shard_ += page.more ? 0 : 1;
  done_ = shard_ == core_.view().map()->shard_count();
  return {};
}

Status KeyLister::FetchPages() {
  std::vector<std::string> others = ServersToReadAhead();
  size_t room = kKeysAheadMax;
  for (const auto& [shard, page] : pages_) {
    room -= std::min(room, page.keys.size() / sizeof(Key));
  }
  const auto share = static_cast<uint32_t>(room / (others.size() + 1));
  // A server passes over all rows of a shard for each page, so a page that
  // would hold only a part of its shard is not worth it.
  if (page_keys_max_ >= share) others.clear();

  std::vector<Pages> ahead(others.size());  // stays empty after an error
  std::atomic<bool> is_needed = true;       // orders nothing else
  std::vector<std::jthread> threads;
  threads.reserve(others.size());
  for (size_t i = 0; i < others.size(); ++i) {
    threads.emplace_back([&, i] {
      Ask(
          others[i], RemainingShardsAt(others[i]), share,
          std::min(kReadAheadTimeout, core_.Deadline(call_.deadline)),
          [&] { return is_needed.load(); }, ahead[i])
          .IgnoreError();
    });
  }
  Pages own;
  PrimaryCall call = call_;
  call.shard = shard_;
  Status status = AskPrimary(
      core_, table_, call,
      [&](const std::string& address, absl::Duration timeout,
          const Control::KeepWaiting& keep_waiting) {
        std::vector<ShardId> shards = RemainingShardsAt(address);
        shards.insert(shards.begin(), shard_);
        return Ask(address, shards, share, timeout, keep_waiting, own);
      });
  is_needed = status.ok();
  threads.clear();

  pages_.merge(own);
  for (size_t i = 0; i < others.size(); ++i) {
    if (ahead[i].empty()) failed_.insert(others[i]);
    pages_.merge(ahead[i]);
  }
  return status;
}

// Returns the shards after the current one that have no page yet.
std::vector<ShardId> KeyLister::RemainingShardsAt(
    const std::string& address) const {
  const auto map = core_.view().map();
  std::vector<ShardId> shards;
  for (ShardId shard = shard_ + 1; shard < map->shard_count(); ++shard) {
    if (map->address(shard) == address && !pages_.contains(shard)) {
      shards.push_back(shard);
    }
  }
  return shards;
}

// Returns the servers whose next shard has no page, the earliest needed first.
std::vector<std::string> KeyLister::ServersToReadAhead() const {
  const auto map = core_.view().map();
  std::set<std::string> seen = failed_;
  seen.emplace("");  // the address of a shard without a primary
  seen.emplace(map->address(shard_));
  std::vector<std::string> servers;
  for (ShardId shard = shard_ + 1;
       shard < map->shard_count() && servers.size() < kServersAheadMax;
       ++shard) {
    const auto [address, is_next] = seen.emplace(map->address(shard));
    if (is_next && !pages_.contains(shard)) servers.push_back(*address);
  }
  return servers;
}

// Adds a page of the first shard, and of as many others as fit into `share`
// keys. Only the current shard's page may be larger than that.
absl::Status KeyLister::Ask(const std::string& address,
                            const std::vector<ShardId>& shards, uint32_t share,
                            absl::Duration timeout,
                            const Control::KeepWaiting& keep_waiting,
                            Pages& pages) const {
  if (shards.empty()) return absl::OkStatus();  // they have moved just now
  const bool is_current = shards.front() == shard_;
  v1::ListKeysRequest request;
  request.set_table(table_.info().id);
  request.set_shard(shards.front());
  request.set_from(is_current ? from_ : 0);
  request.set_limit(is_current ? 0 : share);
  request.set_accept_partial(true);
  request.mutable_further_shards()->Add(std::next(shards.begin()),
                                        shards.end());
  request.set_further_limit(share);
  PARAMO_ASSIGN_OR_RETURN(
      const auto reply,
      core_.control().ListKeys(address, request, timeout, keep_waiting));
  pages[shards.front()] = {.keys = std::move(*reply->mutable_keys()),
                           .more = reply->more(),
                           .next = reply->next()};
  const int count =
      std::min(reply->further_keys_size(), request.further_shards_size());
  for (int i = 0; i < count; ++i) {
    pages[request.further_shards(i)] = {
        .keys = std::move(*reply->mutable_further_keys(i))};
  }
  return absl::OkStatus();
}

}  // namespace paramo::client
