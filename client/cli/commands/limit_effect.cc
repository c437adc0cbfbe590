#include "client/cli/commands/limit_effect.h"

#include "client/cli/cluster_control.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {

absl::StatusOr<model::LimitEffect> EstimateAlteration(
    const ClusterFlags& flags, const v1::AlterTableRequest& request) {
  const model::RowLimits wanted = {request.expire_after_seconds(),
                                   request.max_rows()};
  if (wanted.is_unlimited()) return model::LimitEffect();
  ClusterControl control(flags);
  PARAMO_ASSIGN_OR_RETURN(const auto described,
                          control.DescribeTable(request.name(), flags.timeout));
  const v1::TableSpec& old = described->spec();
  const model::RowLimits limits =
      wanted.TighterThan({old.expire_after_seconds(), old.max_rows()});
  // The coordinator refuses to limit a tensor.
  if (limits.is_unlimited() || old.has_tensor()) return model::LimitEffect();
  const auto estimate = [&]() -> absl::StatusOr<model::LimitEffect> {
    PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
    PARAMO_ASSIGN_OR_RETURN(const Table table,
                            OpenSparseTable(*cluster, request.name()));
    return model::EstimateLimitEffect(*cluster, table, limits);
  };
  const absl::StatusOr<model::LimitEffect> effect = estimate();
  PARAMO_RETURN_IF_ERROR(Annotate(
      effect.status(),
      "could not count the rows that this removes; --yes skips the count"));
  return *effect;
}

}  // namespace paramo::cli
