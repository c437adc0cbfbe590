// How gRPC channels resolve host names.
//
// Names go through the C library's resolver, unless GRPC_DNS_RESOLVER is set.
// gRPC's default, c-ares, ignores nsswitch.conf and waits for a DNS server even
// when the hosts file has the name.
#pragma once

#include <string>

namespace grpc {
class Channel;
}

namespace paramo {

// Whether the host of `address` ("host:port") is a name and not an IP address.
bool HasHostName(const std::string& address);

// The gRPC target for `address`. IP addresses bypass the resolver, so they
// never queue behind lookups that wait for an unresponsive DNS server.
std::string GrpcTarget(const std::string& address);

// Whether `channel`, a channel to `address`, still waits for its first lookup.
bool IsResolving(const grpc::Channel& channel, const std::string& address);

// The cause to report for a timeout while IsResolving is true.
inline constexpr char kNameNotResolved[] =
    "the host name was not resolved in time; check the name and the DNS "
    "servers in /etc/resolv.conf";

}  // namespace paramo
