#include "server/service/watched_service.h"

#include <functional>
#include <memory>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "server/service/requests/request_health.h"

namespace paramo {
namespace {

class WatchedCall final : public SideCall {
 public:
  WatchedCall(std::shared_ptr<SideCall> call, std::string method,
              const std::string& request, health::Troubles& troubles)
      : call_(std::move(call)),
        method_(std::move(method)),
        retries_{health::Activity::kScan, 0,
                 std::hash<std::string>()(method_) ^
                     std::hash<std::string>()(request)},
        troubles_(troubles) {}

  void Send(Bytes message, std::function<void(bool ok)> sent) override {
    call_->Send(std::move(message), std::move(sent));
  }
  void Finish(const absl::Status& status, Bytes last) override {
    Note(status);
    call_->Finish(status, std::move(last));
  }
  void WhenOver(std::function<void()> over) override {
    call_->WhenOver(std::move(over));
  }
  const tls::Identity& identity() const override { return call_->identity(); }
  absl::Duration timeout() const override { return call_->timeout(); }

 private:
  void Note(const absl::Status& status) {
    if (status.ok()) return troubles_.NoteSuccess(retries_);
    // These calls have no reasons; the code means that too many are running.
    const Fault fault =
        ClassifyError(status.code(), absl::IsResourceExhausted(status)
                                         ? wire::Reason::kOverloaded
                                         : wire::Reason::kNone);
    if (fault == Fault::kNone) return;
    const std::string cause = absl::StrCat(method_, ": ", status.message());
    if (fault == Fault::kRetryable) {
      troubles_.NoteFailure(retries_, cause, kRequestPatience);
    } else {
      troubles_.NoteFailure({health::Activity::kScan}, cause, {});
    }
  }

  const std::shared_ptr<SideCall> call_;  // shared with the transport
  const std::string method_;
  const health::Work retries_;
  health::Troubles& troubles_;
};

}  // namespace

SideService WatchService(SideService service, health::Troubles& troubles) {
  for (SideMethod& method : service.methods) {
    method.handler = [handler = std::move(method.handler), name = method.name,
                      &troubles](std::shared_ptr<SideCall> call,
                                 std::string request) {
      auto watched = std::make_shared<WatchedCall>(std::move(call), name,
                                                   request, troubles);
      handler(std::move(watched), std::move(request));
    };
  }
  return service;
}

}  // namespace paramo
