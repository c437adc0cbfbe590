#include "common/routing/server_releases.h"

#include "absl/strings/str_cat.h"
#include "common/base/release.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {

absl::Status CheckServerReleases(const v1::ClusterState& state,
                                 uint32_t ignored) {
  for (const v1::Server& server : state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP || server.id() == ignored) {
      continue;
    }
    PARAMO_RETURN_IF_ERROR(
        CheckRelease(absl::StrCat("server ", server.id()), server.build()));
  }
  return absl::OkStatus();
}

}  // namespace paramo
