// Finds the owner of a TCP socket in /proc/net/tcp and /proc/net/tcp6, which
// gVisor and kernels without sock_diag also have.
#pragma once

#include <sys/socket.h>
#include <sys/types.h>

#include <optional>

#include "absl/strings/string_view.h"

namespace paramo {

// `table` is the text of both files, and may be any bytes. If `remote` has no
// family, the socket is the one that accepts connections to `local`. Returns
// nullopt if there is no such socket, or if its owner has closed it.
std::optional<uid_t> FindOwnerInTable(absl::string_view table,
                                      const sockaddr_storage& local,
                                      const sockaddr_storage& remote);

// The same in this process's files.
// Cost: reads a line for each TCP socket of the network namespace.
std::optional<uid_t> ReadOwnerFromProc(const sockaddr_storage& local,
                                       const sockaddr_storage& remote);

}  // namespace paramo
