#include "server/rpc/connection.h"

#include <linux/sockios.h>
#include <netdb.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include <algorithm>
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
// A stopping server waits only this long for such a client.
constexpr absl::Duration kIdleAtStopMax = absl::Seconds(2);
constexpr absl::Duration kIdleMax = absl::Minutes(5);
// As on Paramo's other servers. A ping detects a client that has vanished.
constexpr absl::Duration kSilenceMax = absl::Seconds(30);
constexpr absl::Duration kPingTimeout = absl::Seconds(20);

absl::Status Unresponsive() {
  return absl::DeadlineExceededError("the client does not respond");
}

// Clients that have connected together should not reconnect together.
absl::Duration AddJitter(absl::Duration age) {
  return age * (0.9 + static_cast<double>(MakeRandomId() % 200) / 1000);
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
  link_ = link::AdoptSocket(std::move(socket));
  if (options.access == nullptr) return;
  is_in_handshake_ = true;
  link_ = link::AcceptTlsClient(
      std::move(link_), options.access->credentials(),
      [this](const tls::Identity& peer, const std::string& chain) {
        caller_->identity = peer;
        chain_ = chain;
        is_in_handshake_ = false;
        return absl::OkStatus();
      });
}

absl::Status ClientConnection::Read(std::span<std::byte> buffer,
                                    absl::Duration last_poll) {
  const absl::Duration delay = EstimateDelay(last_poll);
  for (size_t total = 0; total < kTurnBytesMax;) {
    PARAMO_ASSIGN_OR_RETURN(const size_t size, link_->Read(buffer));
    if (size == 0) break;
    total += size;
    heard_at_ = clock_.Now();
    pinged_at_ = absl::InfiniteDuration();
    if (phase_ == Phase::kClosing) continue;
    const absl::string_view bytes(reinterpret_cast<char*>(buffer.data()), size);
    PARAMO_RETURN_IF_ERROR(session_.Receive(bytes, delay));
    PARAMO_RETURN_IF_ERROR(session_.Produce(output_, kWriteBytes));
  }
  return absl::OkStatus();
}

// On a slow link, the kernel's buffer alone can hold a deadline's replies.
absl::Duration ClientConnection::EstimateDelay(absl::Duration at) {
  int in_kernel = 0;
  ::ioctl(link_->ReadEvent().fd, SIOCOUTQNSD, &in_kernel);
  return delay_.Estimate(written_total_ - in_kernel, at);
}

absl::Status ClientConnection::Write() {
  if (is_in_handshake_) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(Flush());
  if (!session_.has_greeted()) return absl::OkStatus();  // no reply can wait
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
    // Only the sending half is closed. If the client's bytes reached a closed
    // socket, the kernel would discard the error that is still on its way.
    if (session_.has_failed()) ::shutdown(link_->ReadEvent().fd, SHUT_WR);
    Enter(Phase::kClosing);
  }
  return absl::OkStatus();
}

absl::Status ClientConnection::Tick(bool is_stopping) {
  PARAMO_RETURN_IF_ERROR(CheckProgress());
  if (is_stopping) PARAMO_RETURN_IF_ERROR(CheckIdleAtStop());
  const absl::Duration age = clock_.Now() - entered_at_;
  if (phase_ == Phase::kClosing) {
    return age > kLeaveTimeout ? Unresponsive() : absl::OkStatus();
  }
  // A client that is asked to leave now would never get to make a call.
  if (!session_.has_greeted()) {
    return age > absl::Milliseconds(kHandshakeTimeoutMs) ? Unresponsive()
                                                         : absl::OkStatus();
  }
  session_.ExpireCalls();
  if (phase_ == Phase::kOpen &&
      (is_stopping || age > age_max_ || session_.IdleTime() > kIdleMax)) {
    session_.AskToLeave();
    Enter(Phase::kAskedToLeave);
  } else if (phase_ == Phase::kAskedToLeave && age > kLeaveTimeout) {
    session_.RefuseNewCalls();
    Enter(Phase::kRefusing);
  }
  return CheckSilence();
}

absl::Status ClientConnection::CheckProgress() {
  const absl::Duration now = clock_.Now();
  if (std::exchange(has_written_, false)) {
    progress_at_ = now;
  } else if (!IsSending()) {
    progress_at_ = now;
    output_.shrink_to_fit();
  }
  return now - progress_at_ > absl::Milliseconds(kWriteTimeoutMs)
             ? Unresponsive()
             : absl::OkStatus();
}

absl::Status ClientConnection::CheckSilence() {
  const absl::Duration now = clock_.Now();
  if (now - pinged_at_ > kPingTimeout) return Unresponsive();
  // A ping would wait behind the replies, which CheckProgress watches.
  if (IsSending()) heard_at_ = now;
  if (now - heard_at_ > kSilenceMax && pinged_at_ == absl::InfiniteDuration()) {
    session_.Ping();
    pinged_at_ = now;
  }
  return absl::OkStatus();
}

// A client that has confirmed closes when it has passed on its replies.
absl::Status ClientConnection::CheckIdleAtStop() {
  const absl::Duration now = clock_.Now();
  stopping_since_ = std::min(stopping_since_, now);
  const bool is_idle =
      std::min(now - stopping_since_, session_.IdleTime()) > kIdleAtStopMax &&
      EstimateDelay(now) == absl::ZeroDuration();
  return is_idle && !session_.has_confirmed_leaving() ? Unresponsive()
                                                      : absl::OkStatus();
}

bool ClientConnection::IsSending() const {
  return !output_.empty() || session_.unsent_bytes() != 0;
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
