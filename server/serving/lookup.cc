#include "server/serving/lookup.h"

#include <algorithm>
#include <bit>
#include <cstring>
#include <span>
#include <string>
#include <utility>

#include "absl/hash/hash.h"
#include "absl/strings/str_cat.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/serving/limits.h"
#include "paramo/v1/serving.pb.h"

namespace paramo::serving {
namespace {

// The work of a step or a short lookup is measured in the bytes of its rows.
// Finding a key takes time too, so even a narrow row has a minimum cost.
constexpr size_t kStepCost = size_t{256} << 10;
constexpr size_t kKeyCostMin = kStepCost / 1024;

size_t KeyCost(const LayeredTable& table) {
  return std::max(table.dim * sizeof(float), kKeyCostMin);
}

bool HasRowsOnDisk(const LayeredTable& table) {
  return std::ranges::any_of(table.levels, [](const auto& level) {
    return level.layer->disk_bytes() != 0;
  });
}

absl::StatusOr<std::vector<const LayeredTable*>> AdmitLookup(
    RequestScope& scope, const v1::LookupRequest& request) {
  if (std::cmp_greater(request.tables_size(), kLookupTablesMax)) {
    return absl::InvalidArgumentError(
        absl::StrCat("the lookup has ", request.tables_size(),
                     " tables; the limit is ", kLookupTablesMax));
  }
  std::vector<const LayeredTable*> tables;
  size_t keys = 0;
  size_t bytes = 0;
  for (const auto& part : request.tables()) {
    PARAMO_ASSIGN_OR_RETURN(tables.emplace_back(),
                            scope.OpenTable(part.name()));
    keys += part.keys_size();
    bytes += part.keys_size() * sizeof(float) * tables.back()->dim;
  }
  if (keys > kLookupKeysMax || bytes > kLookupValueBytesMax) {
    return absl::OutOfRangeError(
        absl::StrCat("the lookup has ", keys, " keys and ", bytes,
                     " bytes of values; the limits are ", kLookupKeysMax,
                     " and ", kLookupValueBytesMax));
  }
  // The message, and its forwarded parts both parsed and serialized.
  PARAMO_RETURN_IF_ERROR(scope.Reserve(3 * (bytes + keys * sizeof(Key))));
  return tables;
}

}  // namespace

// The keys of a lookup that belong to one other shard.
class ForwardedLookup {
 public:
  void Add(int table, const std::string& name, uint32_t index, Key key) {
    if (origins_.empty() || origins_.back().table != table) {
      origins_.push_back({table, {}});
      request_.add_tables()->set_name(name);
    }
    origins_.back().indexes.push_back(index);
    request_.mutable_tables()->rbegin()->add_keys(key);
  }

  ReplicaCall MakeCall(const RequestScope& scope, uint32_t shard) {
    scope.SetForwardTarget(shard, *request_.mutable_target());
    return {&scope.peers.OfShard(shard), &request_, &reply_};
  }

  absl::Status CopyRowsTo(v1::LookupReply& whole) const {
    if (reply_.tables_size() != request_.tables_size()) {
      return MalformedPeerReply();
    }
    for (size_t part = 0; part < origins_.size(); ++part) {
      const std::vector<uint32_t>& indexes = origins_[part].indexes;
      const auto& from = reply_.tables(part);
      auto& to = *whole.mutable_tables(origins_[part].table);
      const size_t bytes = to.dim() * sizeof(float);
      if (from.found().size() != indexes.size() ||
          from.values().size() != indexes.size() * bytes) {
        return MalformedPeerReply();
      }
      char* const values = to.mutable_values()->data();
      char* const found = to.mutable_found()->data();
      for (size_t i = 0; i < indexes.size(); ++i) {
        std::memcpy(values + indexes[i] * bytes, &from.values()[i * bytes],
                    bytes);
        found[indexes[i]] = from.found()[i];
      }
    }
    return absl::OkStatus();
  }

 private:
  struct Origin {
    int table;
    std::vector<uint32_t> indexes;
  };

  std::vector<Origin> origins_;  // one per table of request_
  v1::LookupRequest request_;
  v1::LookupReply reply_;
};

LookupWork ClassifyLookup(const LoadedVersion& version,
                          const v1::LookupRequest& request) {
  if (std::cmp_greater(request.tables_size(), kLookupTablesMax)) return {};
  size_t cost = 0;
  size_t keys_on_disk = 0;
  LookupKind kind = LookupKind::kLong;
  for (const auto& part : request.tables()) {
    const auto table = version.FindTable(part.name());
    if (!table.ok()) return {};
    if (HasRowsOnDisk(**table)) {
      kind = LookupKind::kOnDisk;
      keys_on_disk += part.keys_size();
    }
    cost += std::max(part.keys_size() * KeyCost(**table), kKeyCostMin);
  }
  if (kind == LookupKind::kLong && cost <= kStepCost) return {};
  // A client's lookup reads only some of its keys here, and a peer's all.
  const bool is_forwarded = request.target().shard_count() != 0;
  return {kind,
          {.kind = absl::HashOf(std::bit_width(cost),
                                std::bit_width(keys_on_disk), is_forwarded),
           .units = static_cast<double>(cost)}};
}

SteppedLookup::SteppedLookup(RequestScope& scope,
                             const v1::LookupRequest& request,
                             v1::LookupReply& reply)
    : scope_(scope), request_(request), reply_(reply) {}

SteppedLookup::~SteppedLookup() = default;

absl::StatusOr<bool> SteppedLookup::ReadStep() {
  if (tables_.empty()) {
    PARAMO_ASSIGN_OR_RETURN(tables_, AdmitLookup(scope_, request_));
  }
  for (size_t cost = 0; part_ < request_.tables_size();) {
    if (cost >= kStepCost) return true;
    const LayeredTable& table = *tables_[part_];
    const size_t left = request_.tables(part_).keys_size() - next_key_;
    const size_t fit = std::max<size_t>((kStepCost - cost) / KeyCost(table), 1);
    // On disk, a step takes all keys, so that it reads each page only once.
    const size_t count = left <= fit || HasRowsOnDisk(table) ? left : fit;
    PARAMO_RETURN_IF_ERROR(ReadKeys(count));
    cost += std::max(count * KeyCost(table), kKeyCostMin);
    next_key_ += count;
    if (count < left) return true;
    ++part_;
    next_key_ = 0;
  }
  return false;
}

absl::Status SteppedLookup::ReadKeys(size_t count) {
  const LayeredTable& table = *tables_[part_];
  const std::span<const Key> keys = SpanOf(request_.tables(part_).keys());
  const size_t end = next_key_ + count;
  std::vector<uint32_t> own;
  own.reserve(count);
  for (size_t i = next_key_; i < end; ++i) {
    if (table.sharding.Owns(keys[i])) {
      own.push_back(i);
      continue;
    }
    auto& other = forwarded_[table.sharding.ShardOf(keys[i])];
    if (other == nullptr) other = std::make_unique<ForwardedLookup>();
    other->Add(part_, table.name, i, keys[i]);
  }
  if (scope_.is_forwarded && needs_other_shards()) {
    return absl::FailedPreconditionError(
        "a forwarded lookup has keys of another shard");
  }
  const size_t row_bytes = table.dim * sizeof(float);
  if (next_key_ == 0) {
    auto& added = *reply_.add_tables();
    added.set_dim(table.dim);
    added.mutable_values()->reserve(keys.size() * row_bytes);
    added.mutable_found()->resize(keys.size());
  }
  auto& rows = *reply_.mutable_tables(part_);
  rows.mutable_values()->resize(end * row_bytes);
  return table.Lookup(keys, std::move(own), rows.mutable_values()->data(),
                      rows.mutable_found()->data());
}

absl::Status SteppedLookup::Forward() {
  if (!needs_other_shards()) return absl::OkStatus();
  std::vector<ReplicaCall> calls;
  calls.reserve(forwarded_.size());
  for (auto& [shard, lookup] : forwarded_) {
    calls.push_back(lookup->MakeCall(scope_, shard));
  }
  PARAMO_RETURN_IF_ERROR(
      CallReplicas("Lookup", std::span(calls), scope_.forwarding));
  for (const auto& [shard, lookup] : forwarded_) {
    PARAMO_RETURN_IF_ERROR(lookup->CopyRowsTo(reply_));
  }
  return absl::OkStatus();
}

absl::Status AnswerLookup(RequestScope& scope, const v1::LookupRequest& request,
                          v1::LookupReply& reply) {
  WorkQueue::Turn turn(scope.queue);
  const LookupWork work = ClassifyLookup(*scope.version, request);
  if (work.kind != LookupKind::kShort) {
    PARAMO_RETURN_IF_ERROR(turn.Join(scope.Demand(work.size)));
    PARAMO_RETURN_IF_ERROR(turn.Await(scope.forwarding.cancelled));
  }
  SteppedLookup lookup(scope, request, reply);
  for (bool has_more = true; has_more;) {
    PARAMO_ASSIGN_OR_RETURN(has_more, lookup.ReadStep());
  }
  turn.End();
  return lookup.Forward();
}

absl::Status LoadOnOtherShards(const RequestScope& scope) {
  const Sharding& sharding = scope.peers.sharding();
  std::vector<ForwardedLookup> empty(sharding.count - 1);
  std::vector<ReplicaCall> calls(empty.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    calls[i] = empty[i].MakeCall(scope, i < sharding.shard ? i : i + 1);
  }
  return CallReplicas("Lookup", std::span(calls), scope.forwarding);
}

}  // namespace paramo::serving
