#include "common/routing/server_releases.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/release.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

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

absl::Status CheckServersKnowInitializers(
    const v1::ClusterState& state, const v1::CreateTableRequest& request) {
  constexpr Release kFirstWithBounds = {0, 11};
  const auto has_bounds = [](const v1::TableSpec& spec) {
    return spec.initializer().kind() >= v1::Initializer::UNIFORM_RANGE;
  };
  if (!has_bounds(request.spec()) &&
      std::ranges::none_of(request.further_specs(), has_bounds)) {
    return absl::OkStatus();
  }
  for (const v1::Server& server : state.servers()) {
    const Release release =
        ParseBuild(server.build()).value_or(kFirstWithBounds);
    if (server.status() == v1::SERVER_STATUS_UP && release < kFirstWithBounds) {
      return absl::FailedPreconditionError(absl::StrCat(
          "server ", server.id(), " has release ", release.ToString(),
          ", which lacks the truncated normal and uniform range initializers; "
          "upgrade all servers first"));
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo
