#include "server/rpc/server.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "server/rpc/reflection.h"

namespace paramo::rpc {
namespace {

// Returns HealthCheckRequest{service = name}, as protobuf writes it.
std::string EncodeHealthRequest(const std::string& name) {
  PARAMO_CHECK(name.size() < 128);
  return std::string{'\x0a', static_cast<char>(name.size())} + name;
}

}  // namespace

Server::Server(const Options& options, MetricsRegistry& metrics)
    : partial_requests_(options.buffer_bytes_max),
      unsent_replies_(options.buffer_bytes_max),
      counters_(metrics) {
  const Service& service = options.service;
  health_.SetServing(false);
  for (const auto& [name, method] : service.methods) {
    methods_[absl::StrCat("/", service.name, "/", name)] = method;
  }
  const SideService health = health_.Service();
  for (const SideMethod& method : health.methods) {
    // The health of the only service is that of the process.
    methods_[absl::StrCat("/", health.name, "/", method.name)].handler =
        [handler = method.handler, by_name = EncodeHealthRequest(service.name)](
            std::shared_ptr<Call> call, const std::string& request) {
          handler(std::move(call), request == by_name ? "" : request);
        };
  }
  for (const char* path : kReflectionPaths) {
    methods_[path].answer =
        std::bind_front(Reflect, std::vector{service.name, health.name});
  }
}

absl::StatusOr<std::unique_ptr<Server>> Server::Start(
    const Options& options, MetricsRegistry& metrics) {
  std::unique_ptr<Server> server(new Server(options, metrics));
  std::vector<Listening> listening(1);
  PARAMO_ASSIGN_OR_RETURN(listening[0], Listen(options.listen, {}));
  server->port_ = listening[0].port;
  if (options.tls != nullptr) {
    PARAMO_ASSIGN_OR_RETURN(server->access_,
                            AccessControl::Start(options.tls, metrics));
  }
  PARAMO_RETURN_IF_ERROR(server->StartLoops(options));
  server->acceptor_ = std::make_unique<Acceptor>(
      std::move(listening), WithinDescriptors({}), metrics);
  auto assign = [&loops = server->loops_, count = size_t{0}](
                    int /*listener*/, int socket) mutable {
    loops[count++ % loops.size()]->mailbox().Post(Descriptor(socket));
  };
  PARAMO_RETURN_IF_ERROR(
      server->acceptor_->Start(options.users, options.tls, assign));
  return server;
}

absl::Status Server::StartLoops(const Options& options) {
  const ClientConnection::Options settings = {
      .session = {.methods = methods_,
                  .clock = clock_,
                  .partial_requests = partial_requests_,
                  .request_bytes_max = options.request_bytes_max,
                  .unsent_replies = unsent_replies_,
                  .dropped_replies = counters_.unsent_bytes},
      .access = access_.get(),
      .age_max = options.connection_age_max};
  // A loop with more work wakes another, so one connection can use them all.
  const auto share_work = [this, work = options.service.work](size_t number) {
    const Slice slice = work(number);
    if (!slice.has_work_to_share) return slice;
    for (const auto& loop : loops_) {
      if (loop->mailbox().WakeIfIdle()) break;
    }
    return slice;
  };
  for (size_t i = 0; i < options.threads; ++i) {
    loops_.push_back(
        std::make_unique<EventLoop>(settings, std::bind_front(share_work, i)));
  }
  for (const auto& loop : loops_) PARAMO_RETURN_IF_ERROR(loop->Start());
  return absl::OkStatus();
}

void Server::Shutdown(absl::Duration grace) {
  acceptor_.reset();
  health_.Stop();
  for (const auto& loop : loops_) loop->Stop(grace);
  for (const auto& loop : loops_) loop->Join();
}

}  // namespace paramo::rpc
