#include "client/model/row_limits.h"

#include <algorithm>
#include <span>
#include <vector>

#include "client/core/core.h"
#include "client/core/key_lister.h"
#include "client/snapshot/cluster_date.h"
#include "client/snapshot/results.h"
#include "common/base/random.h"
#include "common/base/status.h"

namespace paramo::model {
namespace {

// Half as many keys still estimate a share with a standard error of 1.1%.
constexpr size_t kSampledKeysMax = 4096;
// Floats read at once: 4 MiB, one message to each server.
constexpr size_t kReadFloats = size_t{1} << 20;

// A uniform sample of the keys that it is given.
class KeySample {
 public:
  void Add(uint64_t key) {
    if (Excludes(key)) return;
    keys_.push_back(key);
    if (keys_.size() <= kSampledKeysMax) return;
    hash_max_ /= 2;
    std::erase_if(keys_, [&](uint64_t one) { return Excludes(one); });
  }

  const std::vector<uint64_t>& keys() const { return keys_; }

 private:
  bool Excludes(uint64_t key) const { return Mix64(key) > hash_max_; }

  uint64_t hash_max_ = UINT64_MAX;
  std::vector<uint64_t> keys_;
};

absl::StatusOr<uint64_t> CountExpiredRows(Cluster& cluster, const Table& table,
                                          std::span<const uint64_t> keys,
                                          uint32_t expire_after_seconds) {
  PARAMO_ASSIGN_OR_RETURN(const Date now, client::FetchClusterDate(cluster));
  const int64_t expired_until =
      absl::ToUnixSeconds(now.time) - expire_after_seconds;
  const size_t batch = std::max<size_t>(kReadFloats / table.dim(), 1);
  uint64_t expired = 0;
  for (size_t at = 0; at < keys.size(); at += batch) {
    const auto rows =
        table.Read(keys.subspan(at, std::min(batch, keys.size() - at)));
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(rows.status()));
    for (const RowCounters& row : rows->counters) {
      if (row.count > 0 && row.last_use <= expired_until) ++expired;
    }
  }
  return expired;
}

}  // namespace

RowLimits RowLimits::TighterThan(const RowLimits& old) const {
  const auto tighter = [](auto wanted, auto present) {
    return present > 0 && present <= wanted ? 0 : wanted;
  };
  return {tighter(expire_after_seconds, old.expire_after_seconds),
          tighter(max_rows, old.max_rows)};
}

absl::StatusOr<LimitEffect> EstimateLimitEffect(Cluster& cluster,
                                                const Table& table,
                                                const RowLimits& limits) {
  LimitEffect effect;
  KeySample sample;
  client::KeyLister lister(cluster.core(), table, {.action = "list keys"});
  while (!lister.done()) {
    std::vector<uint64_t> keys;
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(lister.Next(keys)));
    effect.rows += keys.size();
    for (const uint64_t key : keys) sample.Add(key);
  }
  if (limits.max_rows > 0 && effect.rows > limits.max_rows) {
    effect.deleted = effect.rows - limits.max_rows;
  }
  if (limits.expire_after_seconds == 0 || sample.keys().empty()) return effect;
  PARAMO_ASSIGN_OR_RETURN(const uint64_t expired,
                          CountExpiredRows(cluster, table, sample.keys(),
                                           limits.expire_after_seconds));
  // Both limits delete the oldest rows.
  effect.deleted = std::max<uint64_t>(
      effect.deleted, effect.rows * expired / sample.keys().size());
  return effect;
}

}  // namespace paramo::model
