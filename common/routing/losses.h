// Describes the losses and erasures that a cluster state records.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/base/ids.h"

namespace paramo {
namespace v1 {
class ClusterState;
class DataLoss;
class Erasure;
}  // namespace v1

// Returns the sorted names of the tables among `ids` that still exist. The ids
// must ascend.
std::vector<std::string> ListTableNames(const v1::ClusterState& state,
                                        std::span<const uint32_t> ids);

// For example "2027-01-03T19:30:00Z".
std::string FormatLossTime(const v1::DataLoss& loss);

// For example "all replicas crashed".
const char* DescribeLossCause(const v1::DataLoss& loss);

// Says when and why `tables` may have lost pushes, without advice.
std::string SummarizeLoss(const v1::DataLoss& loss,
                          const std::vector<std::string>& tables);

// Returns one warning for each unacknowledged loss that affects a wanted table.
std::vector<std::string> DescribeLosses(
    const v1::ClusterState& state,
    absl::FunctionRef<bool(const std::string& table)> is_wanted);

// Whether a copy of `shard` that ends with this record may still have the
// erased rows.
bool PredatesErasure(const v1::Erasure& erasure, ShardId shard,
                     Epoch last_epoch, Lsn last_lsn);

}  // namespace paramo
