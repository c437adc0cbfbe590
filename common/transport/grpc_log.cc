#include "common/transport/grpc_log.h"

#include <grpc/support/log.h>
#include <grpcpp/version_info.h>

#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <ctime>

#include "absl/strings/match.h"
#include "common/base/log.h"
#include "common/clock/clock.h"

// From version 1.65, gRPC logs through Abseil.
#if GRPC_CPP_VERSION_MINOR >= 65
#include "absl/log/globals.h"
#include "absl/log/internal/globals.h"
#include "absl/log/log_sink.h"
#include "absl/log/log_sink_registry.h"
#endif

namespace paramo {
namespace {

// Only gRPC's log has the cause of a failed TLS handshake. Anyone can provoke
// one, so at most one per second is a warning.
void LogGrpc(absl::string_view message) {
  static std::atomic<time_t> warned_at;  // gRPC's hook takes no context
  const time_t now = absl::ToInt64Seconds(SteadyClock().Now());
  const bool warn = absl::StartsWith(message, "Handshake failed") &&
                    warned_at.exchange(now, std::memory_order_relaxed) != now;
  LogLine(warn ? LogLevel::kWarning : LogLevel::kDebug,
          "grpc: " + Printable(message));
}

}  // namespace

#if GRPC_CPP_VERSION_MINOR >= 65

void RedirectGrpcLog() {
  struct Sink final : absl::LogSink {
    Sink() { absl::AddLogSink(this); }
    void Send(const absl::LogEntry& entry) override {
      LogGrpc(entry.text_message());
    }
  };
  // gRPC's threads may still log while the process exits.
  [[maybe_unused]] static const Sink* const kSink = new Sink;
  absl::log_internal::SetInitialized();
  absl::SetStderrThreshold(absl::LogSeverityAtLeast::kFatal);
}

// Abseil prints every message until its log is initialized. A second call of
// absl::InitializeLog aborts, so that call is left to the user's program.
void QuietenGrpcLog() {
  if (std::getenv("GRPC_VERBOSITY") == nullptr) {
    absl::log_internal::SetInitialized();
  }
}

#else

void RedirectGrpcLog() {
  gpr_set_log_function([](gpr_log_func_args* args) { LogGrpc(args->message); });
}

// gRPC logs an error when a client exits during a handshake.
void QuietenGrpcLog() {
  gpr_set_log_function([](gpr_log_func_args* args) {
    if (absl::StrContains(args->message, "cancel_check_peer")) return;
    std::fprintf(stderr, "%s grpc: %s\n",
                 gpr_log_severity_string(args->severity), args->message);
  });
}

#endif

}  // namespace paramo
