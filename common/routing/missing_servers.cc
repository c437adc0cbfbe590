#include "common/routing/missing_servers.h"

#include <algorithm>
#include <cstdint>

#include "absl/strings/str_cat.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {

std::string DescribeMissingServers(const v1::ClusterState& state) {
  const int64_t expected = state.servers_expected();
  const int64_t up = std::ranges::count(state.servers(), v1::SERVER_STATUS_UP,
                                        &v1::Server::status);
  if (up >= expected) return "";
  if (expected == 1) return "no server has registered; start paramo-server";
  return absl::StrCat(up, " of ", expected, " servers have registered; start ",
                      expected - up,
                      " more, or lower the coordinator's --servers");
}

}  // namespace paramo
