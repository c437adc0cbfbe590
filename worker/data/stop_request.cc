#include "worker/data/stop_request.h"

#include <unistd.h>

#include <array>
#include <csignal>
#include <cstring>
#include <tuple>

#include "absl/strings/string_view.h"
#include "common/base/check.h"

namespace paramo {
namespace {

// The handler may use only lock-free atomics. All accesses are sequentially
// consistent.
std::atomic<bool> g_is_stop_requested{false};
std::atomic<bool> g_defers_stops{false};
std::atomic<StopExit> g_stop_exit{StopExit::kWithStatus1};
std::atomic<bool> g_has_terminal{false};
std::array<std::atomic<const char*>, 4> g_temporary_files{};  // never freed

[[noreturn]] void ExitFromHandler(int number) {
  for (const std::atomic<const char*>& file : g_temporary_files) {
    if (const char* path = file.load()) ::unlink(path);
  }
  // A terminal may show a progress line, which has no line break.
  absl::string_view text = "\nparamo-worker: stopped by a signal\n";
  if (!g_has_terminal) text.remove_prefix(1);
  std::ignore = ::write(STDERR_FILENO, text.data(), text.size());
  // The first process of a container survives this call.
  if (g_stop_exit == StopExit::kBySignal) std::raise(number);
  ::_exit(1);
}

extern "C" void OnStopSignal(int number) {
  if (!g_defers_stops) ExitFromHandler(number);
  g_is_stop_requested = true;
}

}  // namespace

void CatchStopSignals(StopExit exit) {
  g_stop_exit = exit;
  g_has_terminal = ::isatty(STDERR_FILENO) != 0;
  struct sigaction action = {};
  action.sa_handler = OnStopSignal;
  action.sa_flags = SA_RESETHAND | SA_NODEFER;
  for (const int number : {SIGTERM, SIGINT}) {
    // A shell makes its background commands ignore SIGINT.
    struct sigaction before = {};
    ::sigaction(number, nullptr, &before);
    if (exit == StopExit::kBySignal && before.sa_handler == SIG_IGN) continue;
    ::sigaction(number, &action, nullptr);
  }
}

void RemoveOnStop(const std::string& path) {
  const char* copy = ::strdup(path.c_str());
  for (std::atomic<const char*>& file : g_temporary_files) {
    const char* unused = nullptr;
    if (file.compare_exchange_strong(unused, copy)) return;
  }
  PARAMO_CHECK(false);
}

void DeferStops() { g_defers_stops = true; }

std::atomic<bool>& StopFlag() { return g_is_stop_requested; }

absl::Status CheckStopRequest() {
  return g_is_stop_requested ? absl::CancelledError("stopped by a signal")
                             : absl::OkStatus();
}

}  // namespace paramo
