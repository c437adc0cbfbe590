// A loopback port that stays available to a process across its restarts.
#pragma once

#include <netinet/in.h>
#include <sys/socket.h>

#include <cerrno>
#include <cstdint>
#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/str_cat.h"
#include "common/base/descriptor.h"
#include "common/base/status.h"

namespace paramo::cli {

// Owns a socket that is bound but does not listen. A server can still listen on
// the port, but the kernel does not choose the port for any other socket.
class ReservedPort {
 public:
  // With the `number` 0, the kernel chooses the port.
  // Errors: those of the operating system.
  static absl::StatusOr<ReservedPort> Make(uint16_t number = 0) {
    ReservedPort port;
    port.socket_ = Descriptor(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    const int fd = port.socket_.get();
    const int on = 1;
    sockaddr_in local = {};
    local.sin_family = AF_INET;
    local.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    local.sin_port = htons(number);
    auto* name = reinterpret_cast<sockaddr*>(&local);
    socklen_t bytes = sizeof local;
    if (fd < 0 ||
        ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0 ||
        ::bind(fd, name, bytes) != 0 || ::getsockname(fd, name, &bytes) != 0) {
      const int error = errno;
      return ErrnoStatus(
          error, number == 0
                     ? "cannot reserve a port on 127.0.0.1"
                     : absl::StrCat("cannot listen on 127.0.0.1:", number));
    }
    port.address_ = absl::StrCat("127.0.0.1:", ntohs(local.sin_port));
    return port;
  }

  const std::string& address() const { return address_; }  // host:port

 private:
  Descriptor socket_;
  std::string address_;
};

}  // namespace paramo::cli
