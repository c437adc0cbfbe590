#include "common/transport/server/socket_owners.h"

#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netinet/in.h>

#include <cerrno>
#include <cstring>
#include <utility>

#include "common/base/status.h"
#include "common/transport/server/socket_table.h"

namespace paramo {
namespace {

struct DiagRequest {
  nlmsghdr header;
  inet_diag_req_v2 body;
};

// The kernel drops the attributes that follow, which do not fit.
struct DiagReply {
  nlmsghdr header;
  inet_diag_msg body;
};

// Leaves `port` and `host` as they are if `address` has no family.
void SplitSocketAddress(const sockaddr_storage& address, __be16& port,
                        __be32 (&host)[4]) {
  if (address.ss_family == AF_INET) {
    sockaddr_in v4 = {};
    std::memcpy(&v4, &address, sizeof v4);
    port = v4.sin_port;
    host[0] = v4.sin_addr.s_addr;
  } else if (address.ss_family == AF_INET6) {
    sockaddr_in6 v6 = {};
    std::memcpy(&v6, &address, sizeof v6);
    port = v6.sin6_port;
    std::memcpy(host, &v6.sin6_addr, sizeof host);
  }
}

// `query` is getsockname or getpeername.
std::optional<sockaddr_storage> QueryAddress(int socket, auto query) {
  sockaddr_storage address = {};
  socklen_t bytes = sizeof address;
  if (query(socket, reinterpret_cast<sockaddr*>(&address), &bytes) != 0) {
    return std::nullopt;
  }
  return address;
}

}  // namespace

SocketOwners::SocketOwners(Descriptor netlink) : netlink_(std::move(netlink)) {}

absl::StatusOr<SocketOwners> SocketOwners::Open(int listener) {
  Descriptor netlink(
      ::socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_SOCK_DIAG));
  if (!netlink.valid() && (errno == EMFILE || errno == ENFILE ||
                           errno == ENOBUFS || errno == ENOMEM)) {
    return ErrnoStatus(errno, "cannot open a netlink socket");
  }
  SocketOwners owners(std::move(netlink));
  if (const auto own = QueryAddress(listener, ::getsockname)) {
    if (owners.FindListener(*own).has_value()) return owners;
    // A kernel without tcp_diag responds as if the socket did not exist.
    owners.netlink_ = Descriptor();
    if (owners.FindListener(*own).has_value()) return owners;
  }
  return absl::UnimplementedError(
      "this kernel cannot name the user of a connection");
}

std::optional<uid_t> SocketOwners::FindPeer(int socket) const {
  const auto own = QueryAddress(socket, ::getsockname);
  const auto peer = QueryAddress(socket, ::getpeername);
  if (!own.has_value() || !peer.has_value()) return std::nullopt;
  return Find(*peer, *own);
}

std::optional<uid_t> SocketOwners::Find(const sockaddr_storage& local,
                                        const sockaddr_storage& remote) const {
  if (!netlink_.valid()) return ReadOwnerFromProc(local, remote);
  DiagRequest request = {};
  request.header.nlmsg_len = sizeof request;
  request.header.nlmsg_type = SOCK_DIAG_BY_FAMILY;
  request.header.nlmsg_flags = NLM_F_REQUEST;
  request.body.sdiag_family = static_cast<__u8>(local.ss_family);
  request.body.sdiag_protocol = IPPROTO_TCP;
  inet_diag_sockid& id = request.body.id;
  SplitSocketAddress(local, id.idiag_sport, id.idiag_src);
  SplitSocketAddress(remote, id.idiag_dport, id.idiag_dst);
  id.idiag_cookie[0] = id.idiag_cookie[1] = INET_DIAG_NOCOOKIE;

  // The kernel queues its only reply before send returns.
  DiagReply reply = {};
  if (::send(netlink_.get(), &request, sizeof request, 0) < 0 ||
      ::recv(netlink_.get(), &reply, sizeof reply, MSG_DONTWAIT) !=
          static_cast<ssize_t>(sizeof reply) ||
      reply.header.nlmsg_type != SOCK_DIAG_BY_FAMILY) {
    return std::nullopt;
  }
  // Without such a connection, the kernel reports a listener on that port. It
  // also reports a closed socket, which has no inode, as root's.
  if (reply.body.id.idiag_dport != id.idiag_dport ||
      reply.body.idiag_inode == 0) {
    return std::nullopt;
  }
  return reply.body.idiag_uid;
}

}  // namespace paramo
