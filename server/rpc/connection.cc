#include "server/rpc/connection.h"

#include <linux/sockios.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include <utility>

#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/link/tcp.h"

namespace paramo::rpc {
namespace {

// One connection moves this much before the others get their turn.
constexpr size_t kTurnBytesMax = size_t{4} << 20;
constexpr size_t kWriteBytes = size_t{128} << 10;
// An idle gRPC client reads its socket only every few seconds.
constexpr absl::Duration kLeaveTimeout = absl::Seconds(20);

// Clients that have connected together should not reconnect together.
absl::Duration AddJitter(absl::Duration age) {
  return age * (0.9 + static_cast<double>(MakeRandomId() % 200) / 1000);
}

// Detects a client whose machine has vanished.
void KeepAlive(int socket) {
  const int on = 1;
  const int seconds = 25;
  ::setsockopt(socket, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
  for (const int option : {TCP_KEEPIDLE, TCP_KEEPINTVL}) {
    ::setsockopt(socket, IPPROTO_TCP, option, &seconds, sizeof seconds);
  }
}

std::string FindPeerHost(int socket) {
  sockaddr_storage storage = {};
  auto* address = reinterpret_cast<sockaddr*>(&storage);
  socklen_t size = sizeof storage;
  char host[NI_MAXHOST] = "?";
  if (::getpeername(socket, address, &size) == 0) {
    ::getnameinfo(address, size, host, sizeof host, nullptr, 0, NI_NUMERICHOST);
  }
  return host;
}

}  // namespace

ClientConnection::ClientConnection(const Options& options, Descriptor socket,
                                   Caller caller)
    : clock_(options.session.clock),
      host_(FindPeerHost(socket.get())),
      age_max_(AddJitter(options.age_max)),
      caller_(std::make_shared<Caller>(std::move(caller))),
      session_(options.session, caller_,
               [this, access = options.access](absl::string_view path) {
                 if (access == nullptr) return absl::OkStatus();
                 return access->Authorize(chain_, caller_->identity, path);
               }) {
  KeepAlive(socket.get());
  link_ = link::AdoptSocket(std::move(socket));
  if (options.access == nullptr) return;
  link_ = link::AcceptTlsClient(
      std::move(link_), options.access->credentials(),
      [this](const tls::Identity& peer, const std::string& chain) {
        caller_->identity = peer;
        chain_ = chain;
        return absl::OkStatus();
      });
}

absl::Status ClientConnection::Read(std::span<std::byte> buffer) {
  const absl::Duration delay = MeasureDelay();
  for (size_t total = 0; total < kTurnBytesMax;) {
    PARAMO_ASSIGN_OR_RETURN(const size_t size, link_->Read(buffer));
    if (size == 0) break;
    total += size;
    if (phase_ == Phase::kClosing) continue;
    const absl::string_view bytes(reinterpret_cast<char*>(buffer.data()), size);
    PARAMO_RETURN_IF_ERROR(session_.Receive(bytes, delay));
    PARAMO_RETURN_IF_ERROR(session_.Produce(output_, kWriteBytes));
  }
  return absl::OkStatus();
}

// On a slow link, the kernel's buffer alone can hold a deadline's replies.
absl::Duration ClientConnection::MeasureDelay() {
  int in_kernel = 0;
  ::ioctl(link_->ReadEvent().fd, SIOCOUTQNSD, &in_kernel);
  return delay_.Measure(written_total_ - in_kernel, clock_.Now());
}

absl::Status ClientConnection::Write() {
  PARAMO_RETURN_IF_ERROR(Flush());
  size_t waiting = output_.size() - written_;
  // Otherwise only single calls wait for the client, and they delay no others.
  if (waiting != 0 || session_.IsBlocked()) waiting += session_.unsent_bytes();
  delay_.Queue(written_total_ + static_cast<int64_t>(waiting), clock_.Now());
  return absl::OkStatus();
}

absl::Status ClientConnection::Flush() {
  if (phase_ == Phase::kClosing) return absl::OkStatus();
  for (size_t total = 0;;) {
    if (written_ == output_.size()) {
      output_.clear();
      written_ = 0;
      PARAMO_RETURN_IF_ERROR(session_.Produce(output_, kWriteBytes));
      if (output_.empty()) break;
    }
    if (total >= kTurnBytesMax) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(
        const size_t size,
        link_->Write(std::as_bytes(std::span(output_)).subspan(written_)));
    if (size == 0) return absl::OkStatus();
    written_ += size;
    written_total_ += static_cast<int64_t>(size);
    total += size;
    has_written_ = true;
  }
  if (session_.IsOver()) {
    // The client closes first. If its bytes reached a closed socket, the kernel
    // would discard the replies that are still on their way.
    ::shutdown(link_->ReadEvent().fd, SHUT_WR);
    Enter(Phase::kClosing);
  }
  return absl::OkStatus();
}

absl::Status ClientConnection::Tick(bool is_stopping) {
  const absl::Duration now = clock_.Now();
  if (std::exchange(has_written_, false)) {
    progress_at_ = now;
  } else if (output_.empty() && session_.unsent_bytes() == 0) {
    progress_at_ = now;
    output_.shrink_to_fit();
  }
  const absl::Duration age = now - entered_at_;
  if (now - progress_at_ > absl::Milliseconds(kWriteTimeoutMs) ||
      (phase_ == Phase::kClosing && age > kLeaveTimeout) ||
      (!session_.has_greeted() &&
       age > absl::Milliseconds(kHandshakeTimeoutMs))) {
    return absl::DeadlineExceededError("the client does not respond");
  }
  if (phase_ == Phase::kOpen && (is_stopping || age > age_max_)) {
    // A client that is still connecting would never get to make a call.
    if (!session_.has_greeted()) return absl::OkStatus();
    session_.AskToLeave();
    Enter(Phase::kAskedToLeave);
  } else if (phase_ == Phase::kAskedToLeave && age > kLeaveTimeout) {
    session_.RefuseNewCalls();
    Enter(Phase::kRefusing);
  }
  return absl::OkStatus();
}

pollfd ClientConnection::Event() const {
  pollfd event = link_->ReadEvent();
  if (!output_.empty()) event.events |= link_->WriteEvent().events;
  return event;
}

void ClientConnection::Enter(Phase phase) {
  phase_ = phase;
  entered_at_ = clock_.Now();
}

}  // namespace paramo::rpc
