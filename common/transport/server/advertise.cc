#include "common/transport/server/advertise.h"

#include <ifaddrs.h>
#include <net/if.h>
#include <netdb.h>
#include <sys/socket.h>

#include <algorithm>
#include <memory>
#include <set>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/descriptor.h"
#include "common/base/status.h"
#include "common/transport/server/insecure.h"

namespace paramo {
namespace {

using AddressList = std::unique_ptr<addrinfo, decltype(&freeaddrinfo)>;

// Returns null if the lookup fails.
AddressList LookUp(const Address& address, int flags) {
  addrinfo hints = {};
  hints.ai_flags = flags | AI_NUMERICSERV;
  hints.ai_socktype = SOCK_DGRAM;
  addrinfo* found = nullptr;
  const int error = getaddrinfo(
      address.host.c_str(), absl::StrCat(address.port).c_str(), &hints, &found);
  return {error == 0 ? found : nullptr, &freeaddrinfo};
}

std::string NumericHost(const sockaddr* address) {
  const socklen_t bytes = address->sa_family == AF_INET ? sizeof(sockaddr_in)
                                                        : sizeof(sockaddr_in6);
  char host[NI_MAXHOST] = "";
  getnameinfo(address, bytes, host, sizeof host, nullptr, 0, NI_NUMERICHOST);
  return host;
}

// The addresses of `family` at which other hosts may reach this one.
std::set<std::string> InterfaceHosts(int family) {
  std::set<std::string> hosts;
  ifaddrs* interfaces = nullptr;
  if (getifaddrs(&interfaces) != 0) return hosts;
  for (const ifaddrs* one = interfaces; one != nullptr; one = one->ifa_next) {
    if (one->ifa_addr == nullptr || one->ifa_addr->sa_family != family ||
        (one->ifa_flags & (IFF_UP | IFF_LOOPBACK)) != IFF_UP) {
      continue;
    }
    // A link-local address (fe80::1%eth0) has no meaning on another host.
    const std::string host = NumericHost(one->ifa_addr);
    if (host.find('%') == std::string::npos) hosts.insert(host);
  }
  freeifaddrs(interfaces);
  return hosts;
}

// The source addresses of the routes to `peer`. Connecting a UDP socket selects
// a route without sending a packet.
std::vector<std::string> SourceHosts(const std::string& peer) {
  std::vector<std::string> hosts;
  const absl::StatusOr<Address> address = ParseAddress(peer);
  if (!address.ok()) return hosts;
  const AddressList found = LookUp(*address, /*flags=*/0);
  for (addrinfo* one = found.get(); one != nullptr; one = one->ai_next) {
    const Descriptor fd(socket(one->ai_family, SOCK_DGRAM | SOCK_CLOEXEC, 0));
    if (fd.valid() && connect(fd.get(), one->ai_addr, one->ai_addrlen) == 0 &&
        getsockname(fd.get(), one->ai_addr, &one->ai_addrlen) == 0) {
      hosts.push_back(NumericHost(one->ai_addr));
    }
  }
  return hosts;
}

absl::StatusOr<Address> ParseAdvertise(const std::string& advertise) {
  absl::StatusOr<Address> address = ParseAddress(advertise);
  if (!address.ok()) return Annotate(address.status(), "--advertise");
  if (!IsWildcard(*address) && address->port != 0) return address;
  return absl::InvalidArgumentError(absl::StrCat(
      "--advertise ", advertise,
      ": a wildcard host or port 0 cannot be connected to; give the host and "
      "port at which other hosts reach this process"));
}

bool NamesLoopback(const std::string& peer) {
  const absl::StatusOr<Address> address = ParseAddress(peer);
  return address.ok() && IsLoopback(*address);
}

}  // namespace

bool IsWildcard(const Address& address) {
  const AddressList found = LookUp(address, AI_NUMERICHOST);
  if (found == nullptr) return false;
  const std::string host = NumericHost(found->ai_addr);
  return host == "0.0.0.0" || host == "::";
}

absl::StatusOr<Address> ChooseAdvertisedAddress(
    const std::string& advertise, const Address& bound,
    const std::vector<std::string>& peers) {
  if (!advertise.empty()) return ParseAdvertise(advertise);
  if (!IsWildcard(bound)) return bound;

  const std::set<std::string> ipv4_hosts = InterfaceHosts(AF_INET);
  std::set<std::string> hosts = ipv4_hosts;
  const bool dual_stack = bound.host.find(':') != std::string::npos;
  if (dual_stack) hosts.merge(InterfaceHosts(AF_INET6));
  if (hosts.empty()) return Address{"127.0.0.1", bound.port};
  if (hosts.size() == 1) return Address{*hosts.begin(), bound.port};
  for (const std::string& peer : peers) {
    for (const std::string& host : SourceHosts(peer)) {
      if (hosts.contains(host)) return Address{host, bound.port};
    }
  }
  if (ipv4_hosts.size() == 1) return Address{*ipv4_hosts.begin(), bound.port};
  return absl::FailedPreconditionError(absl::StrCat(
      "listening on ", bound.ToString(),
      ", but this host has several "
      "addresses (",
      absl::StrJoin(hosts, ", "),
      "); name the one that other hosts use with --advertise HOST:PORT"));
}

absl::StatusOr<std::string> ChooseListenAddress(
    const std::string& listen, bool may_expose,
    const std::vector<std::string>& peers) {
  if (!listen.empty()) {
    PARAMO_RETURN_IF_ERROR(CheckListen(listen, may_expose));
    return listen;
  }
  // Members that share a host can reach each other there in any case.
  const Address loopback = {"127.0.0.1", 0};
  if (!may_expose || std::ranges::all_of(peers, NamesLoopback)) {
    return loopback.ToString();
  }
  return ChooseAdvertisedAddress(/*advertise=*/"", {"::", 0}, peers)
      .value_or(loopback)
      .ToString();
}

}  // namespace paramo
