// A unary side method whose handler may block.
#pragma once

#include <memory>
#include <string>
#include <thread>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/transport/server/live_calls.h"
#include "common/transport/server/side_call.h"

namespace paramo {

// Runs each call on its own thread, at most kAdminCallsMax at once. The service
// must call running.WaitForNone() before it is destroyed. `handle` may take
// the caller's identity as a third argument.
template <typename Service, typename Request, typename Reply,
          typename... Caller>
SideMethod BlockingMethod(const char* name, Service* service,
                          absl::Status (Service::*handle)(const Request&,
                                                          Reply&, Caller...),
                          LiveCalls& running) {
  auto handler = [service, handle, &running](std::shared_ptr<SideCall> call,
                                             const std::string& bytes) {
    Request request;
    if (!request.ParseFromString(bytes)) {
      return call->Finish(absl::InvalidArgumentError(
          absl::StrCat("the request is not a ", request.GetTypeName())));
    }
    auto token = std::make_unique<LiveCalls::Token>(running);
    if (running.count() > kAdminCallsMax) {
      return call->Finish(absl::ResourceExhaustedError(
          "too many requests are in progress; try again"));
    }
    std::thread([service, handle, call = std::move(call),
                 request = std::move(request), token = std::move(token)] {
      Reply reply;
      const absl::Status status = (service->*handle)(
          request, reply, static_cast<Caller>(call->identity())...);
      if (!status.ok()) return call->Finish(status);
      call->Finish(status, std::make_shared<const std::string>(
                               reply.SerializeAsString()));
    }).detach();
  };
  return {name, std::move(handler)};
}

}  // namespace paramo
