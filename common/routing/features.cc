#include "common/routing/features.h"

#include "absl/strings/str_cat.h"
#include "common/routing/capabilities.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo {

bool HasRowLifecycle(const v1::TableSpec& spec) {
  return spec.admit_after() > 1 || spec.expire_after_seconds() > 0;
}

bool AltersRowLimits(const v1::AlterTableRequest& request) {
  return request.has_admit_after() || request.has_expire_after_seconds() ||
         request.has_max_rows();
}

absl::Status CheckRowLifecycleSupport(const v1::ClusterState& state) {
  for (const v1::Server& server : state.servers()) {
    if (HasCapability(server, Capability::kRowLifecycle)) continue;
    return absl::FailedPreconditionError(
        absl::StrCat("server ", server.id(), " runs ", server.build(),
                     ", which lacks admission and expiry; "
                     "upgrade or remove it first"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
