#include "server/service/storage/missed_purges.h"

#include <algorithm>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "server/store/meta_store.h"

namespace paramo {
namespace {

constexpr absl::string_view kMissedPurgePrefix = "missed_purge/";
constexpr absl::Duration kMissedPurgePoll = absl::Milliseconds(500);
constexpr absl::Duration kMissedPurgeRetry = absl::Minutes(10);

std::string MissedPurgeKey(TableId table) {
  return absl::StrCat(kMissedPurgePrefix, table);
}

// Returns an empty erasure if the state has none of the table.
const v1::Erasure& FindErasureOf(const v1::ClusterState& state, TableId table) {
  for (const v1::Erasure& erasure : state.erasures()) {
    if (std::ranges::contains(erasure.tables(), table)) return erasure;
  }
  return v1::Erasure::default_instance();
}

// A table that was dropped since has no positions, but may have left bytes.
v1::PurgeRequest MakeMissedPurge(const v1::ClusterState& state, TableId table) {
  const v1::Erasure& erasure = FindErasureOf(state, table);
  v1::PurgeRequest request;
  request.set_table(table);
  for (int shard = 0; shard < state.shards_size(); ++shard) {
    v1::PurgeRequest::Position& position = *request.add_shards();
    position.set_history(state.shards(shard).history());
    if (shard < erasure.lsns_size()) position.set_lsn(erasure.lsns(shard));
  }
  return request;
}

}  // namespace

MissedPurges::MissedPurges(MetaStore& meta, PurgeService& purges,
                           const StateWatch& watch)
    : meta_(meta),
      purges_(purges),
      watch_(watch),
      request_(std::make_unique<v1::PurgeRequest>()) {}

MissedPurges::~MissedPurges() = default;

absl::Status MissedPurges::Start(const v1::ClusterState& last,
                                 const v1::ClusterState& first) {
  const auto add_noted = [this](absl::string_view key, absl::string_view) {
    key.remove_prefix(kMissedPurgePrefix.size());
    if (TableId table = 0; absl::SimpleAtoi(key, &table)) tables_.insert(table);
    return absl::OkStatus();
  };
  absl::Status status = meta_.Scan(kMissedPurgePrefix, add_noted);
  // The directory has no row of a table that it has never known.
  for (const v1::Table& table : last.tables()) {
    const auto& lsns = FindErasureOf(first, table.id()).lsns();
    if (lsns.empty() ||
        std::ranges::equal(lsns, FindErasureOf(last, table.id()).lsns())) {
      continue;
    }
    tables_.insert(table.id());
    status.Update(meta_.Put(MissedPurgeKey(table.id()), ""));
  }
  if (!tables_.empty())
    thread_.Start("missed purges", [this] { return Step(); });
  return status;
}

absl::Duration MissedPurges::Step() {
  if (tables_.empty()) return kMissedPurgeRetry;
  const auto state = watch_.state();
  if (state == nullptr) return kMissedPurgePoll;
  v1::PurgeRequest wanted = MakeMissedPurge(*state, *tables_.begin());
  wanted.set_id(request_->id());
  if (wanted.SerializeAsString() != request_->SerializeAsString()) {
    *request_ = wanted;
    request_->set_id(MakeRandomId());
  }
  v1::PurgeReply reply;
  absl::Status status = purges_.PollUnattended(*request_, reply);
  if (status.ok() && !reply.done()) return kMissedPurgePoll;
  request_->Clear();
  if (status.ok()) status = meta_.Delete(MissedPurgeKey(wanted.table()));
  if (!status.ok()) {
    LogWarning("table %d may still have the bytes of erased rows: %s",
               wanted.table(), ToString(status));
    return kMissedPurgeRetry;
  }
  tables_.erase(wanted.table());
  return absl::ZeroDuration();
}

}  // namespace paramo
