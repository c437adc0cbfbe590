#include "server/rpc/call.h"

#include <sys/eventfd.h>

namespace paramo::rpc {

Mailbox::Mailbox() : event_(::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) {}

void Mailbox::Post(Reply reply) {
  std::function<void(bool)> unsent;
  bool was_waiting = false;
  {
    const MutexLock lock(mu_);
    was_waiting = std::exchange(is_waiting_, false);
    if (is_closed_) {
      unsent = std::move(reply.sent);
    } else {
      contents_.replies.push_back(std::move(reply));
    }
  }
  if (was_waiting) Wake();
  if (unsent) unsent(false);
}

void Mailbox::Post(Descriptor socket) {
  const MutexLock lock(mu_);
  if (!is_closed_) contents_.sockets.push_back(std::move(socket));
  Wake();
}

void Mailbox::Wake() { ::eventfd_write(event_.get(), 1); }

bool Mailbox::WakeIfIdle() {
  {
    const MutexLock lock(mu_);
    if (!std::exchange(is_waiting_, false)) return false;
  }
  Wake();
  return true;
}

bool Mailbox::BeginWait() {
  const MutexLock lock(mu_);
  is_waiting_ = contents_.replies.empty();
  return is_waiting_;
}

void Mailbox::EndWait() {
  const MutexLock lock(mu_);
  is_waiting_ = false;
}

void Mailbox::Take(Contents& empty) {
  const MutexLock lock(mu_);
  std::swap(contents_, empty);
}

void Mailbox::Close() {
  Contents left;
  {
    const MutexLock lock(mu_);
    is_closed_ = true;
    std::swap(contents_, left);
  }
  for (const Reply& reply : left.replies) {
    if (reply.sent) reply.sent(false);
  }
}

void Call::Send(Bytes message, std::function<void(bool ok)> sent) {
  caller_->mailbox->Post(
      {caller_->connection, stream_, std::move(message), std::move(sent)});
}

void Call::Finish(const absl::Status& status, Bytes last) {
  caller_->mailbox->Post(
      {caller_->connection, stream_, std::move(last), nullptr, status});
}

}  // namespace paramo::rpc
