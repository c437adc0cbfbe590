// ThreadSanitizer delays a signal's handler until the receiving thread calls an
// intercepted function, which an idle thread of gRPC never does. This file
// directs the worker's SIGTERM to a thread that waits in such a function.
#include <pthread.h>
#include <unistd.h>

#include <csignal>
#include <thread>

namespace {

[[gnu::constructor]] void ReceiveSigtermOnOneThread() {
  std::thread([] {
    for (;;) ::pause();
  }).detach();
  sigset_t signals;
  sigemptyset(&signals);
  sigaddset(&signals, SIGTERM);
  pthread_sigmask(SIG_BLOCK, &signals, nullptr);  // Later threads inherit it.
}

}  // namespace
