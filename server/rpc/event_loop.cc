#include "server/rpc/event_loop.h"

#include <pthread.h>
#include <sys/epoll.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <utility>

#include "absl/strings/match.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::rpc {
namespace {

constexpr int kTickMs = 100;
// A longer step includes a stall of the process.
constexpr absl::Duration kHandshakePauseMax = absl::Milliseconds(10);
constexpr size_t kReadBytes = size_t{32} << 10;
static_assert(POLLIN == EPOLLIN && POLLOUT == EPOLLOUT);

}  // namespace

EventLoop::EventLoop(const ClientConnection::Options& options,
                     std::function<Slice()> work)
    : options_(options),
      work_(std::move(work)),
      epoll_(::epoll_create1(EPOLL_CLOEXEC)),
      buffer_(kReadBytes) {}

EventLoop::~EventLoop() {
  Stop(absl::ZeroDuration());
  Join();
}

absl::Status EventLoop::Start() {
  epoll_event event = {EPOLLIN | EPOLLET, {.u64 = 0}};
  if (::epoll_ctl(epoll_.get(), EPOLL_CTL_ADD, mailbox_->event().get(),
                  &event) != 0) {
    return ErrnoStatus(errno, "cannot start an event loop");
  }
  thread_ = std::thread(&EventLoop::Run, this);
  return absl::OkStatus();
}

void EventLoop::Stop(absl::Duration grace) {
  if (is_stopping_) return;
  stop_at_ = options_.session.clock.Now() + grace;
  is_stopping_ = true;
  mailbox_->Wake();
}

void EventLoop::Join() {
  if (thread_.joinable()) thread_.join();
}

void EventLoop::Run() {
  pthread_setname_np(pthread_self(), "rpc");
  absl::Duration next_tick;
  for (Slice slice;;) {
    const bool has_shaken = ContinueHandshake(slice.has_more_work);
    ReadRequests(/*may_wait=*/!slice.has_more_work && !has_shaken);
    slice = work_();
    const bool is_stopping = is_stopping_;
    TakeMail();
    const absl::Duration now = options_.session.clock.Now();
    if (now >= next_tick) {
      Tick(is_stopping);
      next_tick = now + absl::Milliseconds(kTickMs);
    }
    WriteReplies();
    // The work may be for a client of another loop.
    const bool is_done = clients_.empty() && !slice.has_more_work;
    if (is_stopping && (is_done || now >= stop_at_)) break;
  }
  mailbox_->Close();
  clients_.clear();
}

bool EventLoop::ContinueHandshake(bool has_work) {
  const uint64_t id = std::exchange(next_handshake_, 0);
  if (id == 0) return false;
  const Clock& clock = options_.session.clock;
  const absl::Duration start = clock.Now();
  if (has_work && start < handshake_due_at_) return false;
  if (auto* client = Touch(id)) CloseOnError(id, client->Read(buffer_, start));
  const absl::Duration end = clock.Now();
  handshake_due_at_ = end + std::min(end - start, kHandshakePauseMax);
  return true;
}

void EventLoop::ReadRequests(bool may_wait) {
  const absl::Duration last_poll =
      std::exchange(polled_at_, options_.session.clock.Now());
  const bool waits = may_wait && mailbox_->BeginWait();
  const int wait_ms = clients_.empty() ? -1 : kTickMs;
  std::array<epoll_event, 1024> events;
  const int count = ::epoll_wait(epoll_.get(), events.data(), events.size(),
                                 waits ? wait_ms : 0);
  if (waits) mailbox_->EndWait();
  // The first connection gets the room in a full queue, so they take turns.
  ++reads_;
  for (int i = 0; i < count; ++i) {
    const uint64_t id = events[(reads_ + i) % count].data.u64;
    const auto found = clients_.find(id);
    if (found == clients_.end()) continue;
    if (!found->second.connection->is_in_handshake()) {
      CloseOnError(id, Touch(id)->Read(buffer_, last_poll));
    } else if (next_handshake_ == 0 || id < next_handshake_) {
      next_handshake_ = id;
    }
  }
}

void EventLoop::TakeMail() {
  mailbox_->Take(mail_);
  for (Descriptor& socket : mail_.sockets) {
    const uint64_t id = ++last_id_;
    clients_[id].connection = std::make_unique<ClientConnection>(
        options_, std::move(socket), Caller{mailbox_, id});
    Touch(id);
  }
  for (Reply& reply : mail_.replies) {
    if (auto* client = Touch(reply.connection)) {
      client->session().Deliver(std::move(reply));
    } else if (reply.sent) {
      reply.sent(false);
    }
  }
  mail_.sockets.clear();
  mail_.replies.clear();
}

void EventLoop::Tick(bool is_stopping) {
  for (auto next = clients_.begin(); next != clients_.end();) {
    const uint64_t id = (next++)->first;
    CloseOnError(id, Touch(id)->Tick(is_stopping));
  }
}

void EventLoop::WriteReplies() {
  for (const uint64_t id : touched_) {
    const auto found = clients_.find(id);
    if (found == clients_.end()) continue;
    Client& client = found->second;
    client.is_touched = false;
    const absl::Status written = client.connection->Write();
    CloseOnError(id, written.ok() ? Watch(id, client) : written);
  }
  touched_.clear();
}

ClientConnection* EventLoop::Touch(uint64_t id) {
  const auto found = clients_.find(id);
  if (found == clients_.end()) return nullptr;
  if (!std::exchange(found->second.is_touched, true)) touched_.push_back(id);
  return found->second.connection.get();
}

absl::Status EventLoop::Watch(uint64_t id, Client& client) {
  const pollfd wanted = client.connection->Event();
  const int before = std::exchange(client.watched_events, wanted.events);
  epoll_event event = {static_cast<uint32_t>(wanted.events), {.u64 = id}};
  if (before != wanted.events &&
      ::epoll_ctl(epoll_.get(), before == 0 ? EPOLL_CTL_ADD : EPOLL_CTL_MOD,
                  wanted.fd, &event) != 0) {
    return ErrnoStatus(errno, "cannot watch a connection");
  }
  return absl::OkStatus();
}

void EventLoop::CloseOnError(uint64_t id, const absl::Status& status) {
  if (status.ok()) return;
  const auto closed = clients_.extract(id);
  // A refused client does not learn the cause, so the log has it. Any peer can
  // provoke these lines, so their rate is limited.
  const bool is_tls = absl::StartsWith(status.message(), "TLS: ");
  const bool is_refusal = absl::IsUnauthenticated(status) ||
                          absl::IsInvalidArgument(status) || is_tls;
  const absl::Duration now = options_.session.clock.Now();
  if (!is_refusal || now < warned_at_ + absl::Seconds(1)) return;
  warned_at_ = now;
  LogWarning(
      "refusing a client on %s: %s%s", closed.mapped().connection->host(),
      status.message(),
      is_tls ? "; it must use TLS and HTTP/2, with a valid certificate from "
               "this process's CA"
             : "");
}

}  // namespace paramo::rpc
