// The rules of quotas that the coordinator, servers and clients share
// (docs/internals/quotas.md).
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <string>

#include "absl/status/status.h"
#include "absl/strings/match.h"
#include "absl/strings/string_view.h"

namespace paramo {

namespace v1 {
class Quota;
}

inline constexpr size_t kQuotasMax = 256;

// Returns the quota whose prefix `table` has, or null. `quotas` are v1::Quota,
// ascending by prefix, and no prefix starts with another.
template <typename Quotas>
const v1::Quota* FindQuota(const Quotas& quotas, absl::string_view table) {
  const auto after = std::partition_point(
      quotas.begin(), quotas.end(), [table](const auto& quota) {
        return absl::string_view(quota.prefix()) <= table;
      });
  if (after == quotas.begin()) return nullptr;
  const auto& quota = *std::prev(after);
  return absl::StartsWith(table, quota.prefix()) ? &quota : nullptr;
}

// Whether a run keeps its records, its mail or its data position in such a
// table. It adds keys to them even while it trains only existing rows.
bool IsBookkeepingTable(uint32_t dim, uint64_t seed, absl::string_view rule);

// Whether `quota` is full for a table of the given kind.
bool IsFull(const v1::Quota& quota, bool is_bookkeeping);

// Returns RESOURCE_EXHAUSTED that names the quota. `refused` completes the
// sentence, as in "table ads.ids takes no new keys".
absl::Status FullQuotaError(const v1::Quota& quota, absl::string_view refused);
absl::Status NewKeysError(const v1::Quota& quota, absl::string_view table);

}  // namespace paramo
