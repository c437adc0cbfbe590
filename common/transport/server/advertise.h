// Chooses the address that a listening process publishes to the cluster.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/transport/address.h"

namespace paramo {

// Whether the host stands for all interfaces: any spelling of 0.0.0.0 or ::.
bool IsWildcard(const Address& address);

// Returns the first of these that applies:
// 1. `advertise`, the value of --advertise, unless it is empty.
// 2. `bound`, the address listened on, unless it is a wildcard.
// 3. This host's only non-loopback address, or loopback if it has none.
// 4. Its non-loopback address on the route to one of `peers` ("host:port").
// 5. Its only non-loopback IPv4 address.
//
// Errors: INVALID_ARGUMENT     nobody could connect to `advertise`
//         FAILED_PRECONDITION  no rule applies; the message lists the choices
// Cost:   rule 4 resolves the names in `peers`. Nothing is sent to a peer.
absl::StatusOr<Address> ChooseAdvertisedAddress(
    const std::string& advertise, const Address& bound,
    const std::vector<std::string>& peers);

// Returns the host:port on which a member of a group listens. That is `listen`,
// unless it is empty. The default has port 0. Its host follows rules 3 to 5
// above if `may_expose` is set and one of `peers` is not a loopback address.
// Otherwise, and if no rule applies, the host is 127.0.0.1.
//
// Errors: as CheckListen
absl::StatusOr<std::string> ChooseListenAddress(
    const std::string& listen, bool may_expose,
    const std::vector<std::string>& peers);

}  // namespace paramo
