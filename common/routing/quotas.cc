#include "common/routing/quotas.h"

#include "absl/strings/str_cat.h"
#include "common/base/latest_rule.h"
#include "common/routing/record_table.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

constexpr char kFullQuotaStart[] = "the quota of prefix ";

}  // namespace

bool IsBookkeepingTable(uint32_t dim, uint64_t seed, absl::string_view rule) {
  return IsRecordStore(dim, seed) || IsMailbox(dim, seed) ||
         rule == kLatestRule;
}

bool IsFull(const v1::Quota& quota, bool is_bookkeeping) {
  return quota.stage() != v1::Quota::OPEN &&
         (!is_bookkeeping || quota.closes_bookkeeping());
}

absl::Status FullQuotaError(const v1::Quota& quota, absl::string_view refused) {
  return absl::ResourceExhaustedError(absl::StrCat(
      kFullQuotaStart, "`", quota.prefix(), "` is full (its limit is ",
      quota.stored_bytes(), " bytes), so ", refused));
}

absl::Status NewKeysError(const v1::Quota& quota, absl::string_view table) {
  return FullQuotaError(quota,
                        absl::StrCat("table ", table, " takes no new keys"));
}

}  // namespace paramo
