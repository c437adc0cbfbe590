#include "common/transport/resolver.h"

#include <arpa/inet.h>
#include <grpcpp/channel.h>

#include <cstdlib>

#include "common/transport/address.h"

namespace paramo {
namespace {

// gRPC takes this choice only from the environment, and only once. It is made
// at load time because setenv is not safe once the library's threads run.
[[gnu::constructor]] void SelectSystemResolver() {
  setenv("GRPC_DNS_RESOLVER", "native", /*overwrite=*/0);
}

}  // namespace

bool HasHostName(const std::string& address) {
  return GrpcTarget(address).starts_with("dns:");
}

std::string GrpcTarget(const std::string& address) {
  const absl::StatusOr<Address> parsed = ParseAddress(address);
  if (!parsed.ok()) return address;
  const char* host = parsed->host.c_str();
  in6_addr unused;
  if (inet_pton(AF_INET, host, &unused) == 1) return "ipv4:" + address;
  if (inet_pton(AF_INET6, host, &unused) == 1) return "ipv6:" + address;
  return "dns:///" + address;
}

bool IsResolving(const grpc::Channel& channel, const std::string& address) {
  // A channel picks its policy when the first lookup ends, even with an error.
  return HasHostName(address) && channel.GetLoadBalancingPolicyName().empty();
}

}  // namespace paramo
