// Decides whether a listener serves the user at the other end of a connection.
#pragma once

#include <sys/types.h>

#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "common/tls/credentials_ptr.h"
#include "common/transport/server/allowed_users.h"
#include "common/transport/server/socket_owners.h"

namespace paramo {

// `group` is a name or a number. Errors: INVALID_ARGUMENT  no such name
absl::StatusOr<gid_t> FindUserGroup(const std::string& group);

// Threads: one at a time.
class UserCheck {
 public:
  enum class Verdict {
    kAllowed,
    kOtherUser,
    kUnknown,  // The peer has closed its socket, or is not local.
  };

  // Allows everyone.
  UserCheck() = default;

  // Allows everyone if `tls` is set, because certificates then decide.
  // `listener` is a listening socket.
  // Errors: FAILED_PRECONDITION  the kernel cannot name users
  //         those of FindUserGroup; no descriptor is free
  static absl::StatusOr<UserCheck> Make(const AllowedUsers& users,
                                        const tls::CredentialsPtr& tls,
                                        int listener);

  // `socket` is an accepted connection. For a user other than this process's
  // and root, the call may wait for the system's user database.
  Verdict Judge(int socket) const;

  bool allows_everyone() const { return !owners_.has_value(); }

  // Such as "the local users ann and root", for messages.
  const std::string& allowed() const { return allowed_; }

 private:
  std::optional<SocketOwners> owners_;  // nullopt allows everyone
  uid_t own_user_ = 0;
  std::optional<gid_t> group_;
  std::string allowed_;
};

}  // namespace paramo
