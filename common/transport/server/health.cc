#include "common/transport/server/health.h"

#include <memory>
#include <string>
#include <utility>

namespace paramo {
namespace {

// HealthCheckResponse{status = N}, as protobuf writes it.
constexpr char kServing[] = "\x08\x01";
constexpr char kNotServing[] = "\x08\x02";
constexpr char kServiceUnknown[] = "\x08\x03";

// HealthCheckRequest{service = ""}, with and without the empty field.
bool AsksForAll(const std::string& request) {
  return request.empty() || request == std::string("\x0a\x00", 2);
}

}  // namespace

void Health::SetServing(bool serving) {
  status_.Publish(++version_, serving ? kServing : kNotServing);
}

void Health::Stop() { status_.Close(absl::UnavailableError("shutting down")); }

SideService Health::Service() {
  auto check = [this](std::shared_ptr<SideCall> call, std::string request) {
    if (AsksForAll(request))
      return status_.Follow(std::move(call), 0, /*once=*/true);
    call->Finish(absl::NotFoundError(
        "ask without a service's name: all are served, or none"));
  };
  // What is unknown may be known later, says the protocol: the call stays open.
  auto watch = [this](std::shared_ptr<SideCall> call, std::string request) {
    if (AsksForAll(request))
      return status_.Follow(std::move(call), 0, /*once=*/false);
    call->Send(std::make_shared<const std::string>(kServiceUnknown),
               [](bool) {});
  };
  return {"grpc.health.v1.Health", {{"Check", check}, {"Watch", watch}}};
}

}  // namespace paramo
