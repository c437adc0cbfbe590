#include "client/snapshot/cluster_date.h"

#include "client/core/core.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"

namespace paramo::client {

absl::StatusOr<Date> FetchClusterDate(Cluster& cluster) {
  Core& core = cluster.core();
  const auto reply = core.control().ReadDate(core.Deadline({}));
  // With TLS, an earlier release denies a method that it does not know.
  if (absl::IsFailedPrecondition(reply.status()) ||
      absl::IsPermissionDenied(reply.status())) {
    return ReadHostDate();
  }
  PARAMO_RETURN_IF_ERROR(reply.status());
  return Date{absl::FromUnixMillis((*reply)->unix_ms()),
              (*reply)->has_majority()};
}

}  // namespace paramo::client
