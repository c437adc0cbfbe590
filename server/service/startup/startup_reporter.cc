#include "server/service/startup/startup_reporter.h"

#include <pthread.h>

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
    : progress_(progress),
      listening_(std::move(listening)),
      thread_([this] { Run(); }) {}

StartupReporter::~StartupReporter() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  thread_.join();
}

void StartupReporter::StopListening() {
  MutexLock lock(mu_);
  listening_.listen.clear();
  listener_.reset();
}

void StartupReporter::Run() {
  pthread_setname_np(pthread_self(), "startup");
  MutexLock lock(mu_);
  if (!stopping_) wake_.WaitFor(mu_, kListenAfter);
  if (!stopping_ && !listening_.listen.empty()) Listen();
  while (!stopping_) {
    wake_.WaitFor(mu_, kLogPeriod);
    const std::string text = progress_.Text();
    if (!stopping_ && !text.empty()) LogInfo("starting: %s", text);
  }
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
