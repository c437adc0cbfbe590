#include "common/link/tcp.h"

#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo::link {
namespace {

class TcpLink final : public Link {
 public:
  explicit TcpLink(Descriptor socket) : socket_(std::move(socket)) {}
  // Closing alone would go unnoticed while a forked child holds the socket.
  ~TcpLink() override { ::shutdown(socket_.get(), SHUT_RDWR); }

  absl::StatusOr<size_t> Read(std::span<std::byte> bytes) override {
    return Moved(::recv(socket_.get(), bytes.data(), bytes.size(), 0));
  }
  absl::StatusOr<size_t> Write(std::span<const std::byte> bytes) override {
    return Moved(
        ::send(socket_.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL));
  }
  pollfd ReadEvent() const override { return {socket_.get(), POLLIN, 0}; }
  pollfd WriteEvent() const override { return {socket_.get(), POLLOUT, 0}; }

 private:
  static absl::StatusOr<size_t> Moved(ssize_t result) {
    if (result > 0) return static_cast<size_t>(result);
    if (result == 0) return absl::UnavailableError("connection closed");
    if (errno == EAGAIN || errno == EINTR) return size_t{0};
    return ErrnoStatus(errno, "connection failed");
  }

  const Descriptor socket_;
};

struct SocketAddress {
  sockaddr_in6 storage = {};  // also holds a sockaddr_in
  socklen_t bytes = 0;

  sockaddr* get() { return reinterpret_cast<sockaddr*>(&storage); }
  int family() const { return storage.sin6_family; }
};

absl::StatusOr<SocketAddress> Resolve(const Address& address,
                                      int preferred_family) {
  addrinfo hints = {};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  const int error = ::getaddrinfo(
      address.host.c_str(), absl::StrCat(address.port).c_str(), &hints, &found);
  if (error != 0) {
    return absl::UnavailableError(absl::StrCat("cannot resolve ", address.host,
                                               ": ", gai_strerror(error)));
  }
  const addrinfo* chosen = found;
  while (chosen->ai_family != preferred_family && chosen->ai_next != nullptr) {
    chosen = chosen->ai_next;
  }
  SocketAddress result = {.bytes = chosen->ai_addrlen};
  std::memcpy(&result.storage, chosen->ai_addr, result.bytes);
  ::freeaddrinfo(found);
  return result;
}

// Accepted sockets inherit these options. All of them are optional.
absl::StatusOr<Descriptor> OpenSocket(int family, const Address& address) {
  Descriptor socket(
      ::socket(family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  if (!socket.valid()) return ErrnoStatus(errno, "cannot open a socket");
  const int on = 1;
  ::setsockopt(socket.get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  ::setsockopt(socket.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  // Loopback has no congestion, and a default such as BBR paces it anyway.
  if (IsLoopback(address)) {
    ::setsockopt(socket.get(), IPPROTO_TCP, TCP_CONGESTION, "reno", 4);
  }
  return socket;
}

// A refused link is merely closed, so the connecting side finds the cause. The
// check also keeps this process from sending parameters to another user.
absl::Status CheckListenerUser(const Descriptor& own_listener,
                               const SocketAddress& remote) {
  PARAMO_ASSIGN_OR_RETURN(const SocketOwners owners,
                          SocketOwners::Open(own_listener.get()));
  sockaddr_storage address = {};
  std::memcpy(&address, &remote.storage, remote.bytes);
  const std::optional<uid_t> user = owners.FindListener(address);
  if (!user.has_value() || *user == ::geteuid()) return absl::OkStatus();
  return absl::PermissionDeniedError(
      "the peer belongs to another local user; run all peers as one user, or "
      "give each of them --tls-dir or --insecure-listen");
}

}  // namespace

std::unique_ptr<Link> AdoptSocket(Descriptor socket) {
  return std::make_unique<TcpLink>(std::move(socket));
}

absl::StatusOr<Endpoint> Endpoint::Listen(const std::string& address,
                                          Security security) {
  Endpoint endpoint;
  endpoint.security_ = std::move(security);
  PARAMO_ASSIGN_OR_RETURN(endpoint.address_, ParseAddress(address));
  PARAMO_ASSIGN_OR_RETURN(SocketAddress local,
                          Resolve(endpoint.address_, AF_INET));
  endpoint.family_ = local.family();
  PARAMO_ASSIGN_OR_RETURN(endpoint.socket_,
                          OpenSocket(local.family(), endpoint.address_));
  const int fd = endpoint.socket_.get();
  if (::bind(fd, local.get(), local.bytes) != 0 ||
      ::listen(fd, SOMAXCONN) != 0 ||
      ::getsockname(fd, local.get(), &local.bytes) != 0) {
    return ErrnoStatus(errno, "cannot listen on " + address);
  }
  static_assert(offsetof(sockaddr_in, sin_port) ==
                offsetof(sockaddr_in6, sin6_port));
  endpoint.address_.port = ntohs(local.storage.sin6_port);
  return endpoint;
}

absl::Status Endpoint::RefuseOtherUsers() {
  PARAMO_ASSIGN_OR_RETURN(
      users_, UserCheck::Make({}, security_.credentials, socket_.get()));
  return absl::OkStatus();
}

absl::StatusOr<std::unique_ptr<Link>> Endpoint::Accept() {
  Descriptor socket(
      ::accept4(socket_.get(), nullptr, nullptr, SOCK_NONBLOCK | SOCK_CLOEXEC));
  if (socket.valid()) {
    if (users_.Judge(socket.get()) != UserCheck::Verdict::kAllowed) {
      return std::unique_ptr<Link>();
    }
    return Secure(std::make_unique<TcpLink>(std::move(socket)), security_,
                  Side::kAccepting);
  }
  if (errno == EAGAIN || errno == EINTR || errno == ECONNABORTED) {
    return std::unique_ptr<Link>();
  }
  return ErrnoStatus(errno, "cannot accept a connection");
}

absl::StatusOr<std::unique_ptr<Link>> Endpoint::Connect(
    const std::string& peer) const {
  PARAMO_ASSIGN_OR_RETURN(const Address address, ParseAddress(peer));
  PARAMO_ASSIGN_OR_RETURN(SocketAddress remote, Resolve(address, family_));
  if (!users_.allows_everyone() && IsLoopback(address)) {
    PARAMO_RETURN_IF_ERROR(CheckListenerUser(socket_, remote));
  }
  PARAMO_ASSIGN_OR_RETURN(Descriptor socket,
                          OpenSocket(remote.family(), address));
  if (::connect(socket.get(), remote.get(), remote.bytes) != 0 &&
      errno != EINPROGRESS) {
    return ErrnoStatus(errno, "cannot connect");
  }
  return Secure(std::make_unique<TcpLink>(std::move(socket)), security_,
                Side::kConnecting);
}

}  // namespace paramo::link
