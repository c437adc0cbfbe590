// Creates links over TCP, with or without TLS.
#pragma once

#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "common/base/descriptor.h"
#include "common/link/link.h"
#include "common/link/tls_link.h"
#include "common/transport/address.h"
#include "common/transport/server/user_check.h"

namespace paramo::link {

// `socket` is connected, and does not block.
std::unique_ptr<Link> AdoptSocket(Descriptor socket);

// A listening socket, and the source of all links of one process.
// Threads: one at a time.
class Endpoint {
 public:
  // `address` is host:port; port 0 selects a free one.
  static absl::StatusOr<Endpoint> Listen(const std::string& address,
                                         Security security = {});

  const Address& address() const { return address_; }

  // From now on, links without TLS connect only processes of this user. It is
  // for protocols in which a peer presents no secret.
  // Errors: those of UserCheck::Make
  absl::Status RefuseOtherUsers();

  // Returns null if the caller must first wait for AcceptEvent.
  absl::StatusOr<std::unique_ptr<Link>> Accept();
  pollfd AcceptEvent() const { return {socket_.get(), POLLIN, 0}; }

  // Blocks only to resolve the name. The link's first Write reports a failure
  // to connect.
  // Errors: PERMISSION_DENIED  another user's peer, after RefuseOtherUsers
  absl::StatusOr<std::unique_ptr<Link>> Connect(const std::string& peer) const;

 private:
  Descriptor socket_;
  int family_ = 0;
  Address address_;
  Security security_;
  UserCheck users_;
};

}  // namespace paramo::link
