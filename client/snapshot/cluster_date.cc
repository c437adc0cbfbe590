#include "client/snapshot/cluster_date.h"

#include "client/core/core.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"

namespace paramo::client {

absl::StatusOr<Date> FetchClusterDate(Cluster& cluster) {
  Core& core = cluster.core();
  const auto reply = core.control().ReadDate(core.Deadline({}));
  PARAMO_RETURN_IF_ERROR(reply.status());
  return Date{absl::FromUnixMillis((*reply)->unix_ms()),
              (*reply)->has_majority()};
}

}  // namespace paramo::client
