#include "common/transport/server/allowed_users.h"

#include "common/config/config.h"
#include "common/transport/server/user_check.h"

namespace paramo {

Setting& DeclareAllowedUsers(Config& config, AllowedUsers& users) {
  config
      .Text("allow-group", users.group,
            "without TLS, also serve the local users of this group")
      .Unit("GROUP")
      .Rare();
  config.Check([&users] {
    return users.group.empty() ? absl::OkStatus()
                               : FindUserGroup(users.group).status();
  });
  return config.Switch("insecure-listen", users.everyone,
                       "without TLS, serve every local user and every host");
}

}  // namespace paramo
