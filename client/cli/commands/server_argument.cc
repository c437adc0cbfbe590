#include "client/cli/commands/server_argument.h"

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {

absl::StatusOr<uint32_t> FindServerByName(const v1::ClusterState& state,
                                          const std::string& name) {
  uint32_t server = 0;
  int up = 0;
  for (const v1::Server& one : state.servers()) {
    if (one.name() != name) continue;
    const bool is_up = one.status() == v1::SERVER_STATUS_UP;
    if (is_up || (up == 0 && one.replaced_by() == 0)) server = one.id();
    up += is_up ? 1 : 0;
  }
  if (up > 1) {
    return absl::FailedPreconditionError(absl::StrCat(
        up, " servers are named ", Printable(name), "; give the number"));
  }
  if (server != 0) return server;
  return absl::NotFoundError(absl::StrCat("no server is named ",
                                          Printable(name),
                                          "; `paramo server list` shows them"));
}

}  // namespace paramo::cli
