#include "server/service/startup/startup_reporter.h"

#include <string>
#include <utility>

#include "common/base/log.h"

namespace paramo {
namespace {

// A shorter start does not pay for a second listener.
constexpr absl::Duration kListenAfter = absl::Milliseconds(200);
constexpr absl::Duration kLogPeriod = absl::Seconds(3);

}  // namespace

StartupReporter::StartupReporter(const StartupProgress& progress,
                                 DataServer::Options listening)
    : progress_(progress), listening_(std::move(listening)) {
  const auto step = [this, is_first = true]() mutable {
    if (std::exchange(is_first, false)) {
      MutexLock lock(mu_);
      if (!listening_.listen.empty()) Listen();
    } else if (const std::string text = progress_.Text(); !text.empty()) {
      LogInfo("starting: %s", text);
    }
    return kLogPeriod;
  };
  thread_.Start("startup", step, kListenAfter);
}

void StartupReporter::StopListening() {
  MutexLock lock(mu_);
  listening_.listen.clear();
  listener_.reset();
}

void StartupReporter::Listen() {
  const auto refusal = [this] {
    return absl::UnavailableError(progress_.Refusal());
  };
  DataServer::Options options = listening_;
  options.threads = 1;
  options.serving = false;
  options.handler = [refusal](std::unique_ptr<IncomingCall> call) {
    call->Fail(refusal());
  };
  for (SideService& service : options.side) {
    for (SideMethod& method : service.methods) {
      method.handler = [refusal](const std::shared_ptr<SideCall>& call,
                                 const std::string& /*request*/) {
        call->Finish(refusal());
      };
    }
  }
  // The server reports an unusable address when it listens there itself.
  auto started = DataServer::Start(std::move(options));
  if (started.ok()) listener_ = *std::move(started);
}

}  // namespace paramo
