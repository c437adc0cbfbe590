#include "client/cli/interrupt.h"

#include <poll.h>
#include <signal.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include <algorithm>

#include "common/base/check.h"
#include "common/clock/deadline.h"

namespace paramo::cli {

Interrupt::Interrupt() {
  sigset_t signals;
  sigemptyset(&signals);
  for (int signal : {SIGINT, SIGTERM}) sigaddset(&signals, signal);
  // Under nohup a hangup is ignored, and must stay so.
  struct sigaction hangup {};
  ::sigaction(SIGHUP, nullptr, &hangup);
  if (hangup.sa_handler != SIG_IGN) sigaddset(&signals, SIGHUP);
  PARAMO_CHECK(::pthread_sigmask(SIG_BLOCK, &signals, nullptr) == 0);
  fd_ = ::signalfd(-1, &signals, SFD_CLOEXEC | SFD_NONBLOCK);
  PARAMO_CHECK(fd_ >= 0);
}

Interrupt::~Interrupt() { ::close(fd_); }

bool Interrupt::Wait(absl::Duration timeout) {
  const SteadyClock clock;
  const Deadline deadline(clock, timeout);
  while (!happened_) {
    pollfd fd = {fd_, POLLIN, 0};
    // Rounded up, or the last millisecond would be a busy wait.
    const int64_t left_ms =
        std::clamp<int64_t>(absl::ToInt64Milliseconds(absl::Ceil(
                                deadline.left(), absl::Milliseconds(1))),
                            0, 60'000);
    if (::poll(&fd, 1, static_cast<int>(left_ms)) > 0) happened_ = true;
    if (deadline.passed()) break;
  }
  return happened_;
}

void Interrupt::Forget() {
  signalfd_siginfo signal;
  while (::read(fd_, &signal, sizeof signal) > 0) {
  }
  happened_ = false;
}

}  // namespace paramo::cli
