// Asks the kernel which user owns a TCP socket. SO_PEERCRED does that only for
// Unix sockets, so this uses sock_diag(7), which needs no privilege. A kernel
// without it is asked through socket_table.h, which is slower.
#pragma once

#include <sys/socket.h>
#include <sys/types.h>

#include <optional>

#include "absl/status/statusor.h"
#include "common/base/descriptor.h"

namespace paramo {

// Sees the sockets of the network namespace in which it was opened.
// Threads: one at a time.
class SocketOwners {
 public:
  // `listener` is a listening TCP socket, with which the kernel is tested.
  // Errors: UNIMPLEMENTED  the kernel names owners in neither way
  //         others         no descriptor or memory is free
  static absl::StatusOr<SocketOwners> Open(int listener);

  // Returns the owner of the other end of the connected `socket`. Returns
  // nullopt if that end is closed, or on another host or in another namespace.
  std::optional<uid_t> FindPeer(int socket) const;

  // Returns the owner of the socket that accepts connections to `address`.
  std::optional<uid_t> FindListener(const sockaddr_storage& address) const {
    return Find(address, {});
  }

 private:
  explicit SocketOwners(Descriptor netlink);
  std::optional<uid_t> Find(const sockaddr_storage& local,
                            const sockaddr_storage& remote) const;

  Descriptor netlink_;  // not valid if the kernel lacks sock_diag
};

}  // namespace paramo
