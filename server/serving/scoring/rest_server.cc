#include "server/serving/scoring/rest_server.h"

#include <sys/eventfd.h>

#include <cerrno>
#include <utility>
#include <vector>

#include "common/base/status.h"

namespace paramo::serving {

RestServer::RestServer(RestOptions options)
    : shared_{.options = std::move(options),
              .stop = Descriptor(eventfd(0, EFD_CLOEXEC))} {}

absl::StatusOr<std::unique_ptr<RestServer>> RestServer::Start(
    const Address& listen, RestOptions options, MetricsRegistry& metrics) {
  std::unique_ptr<RestServer> server(new RestServer(std::move(options)));
  if (!server->shared_.stop.valid()) return ErrnoStatus(errno, "eventfd");
  std::vector<Listening> listening(1);
  PARAMO_ASSIGN_OR_RETURN(listening[0], Listen(listen, {}));
  server->port_ = listening[0].port;
  Connections::Limits limits;
  limits.total = kRestConnectionsMax;
  limits.per_peer = kRestConnectionsMax / 2;
  server->acceptor_ = std::make_unique<Acceptor>(
      std::move(listening), WithinDescriptors(limits), metrics);
  const auto serve = [self = server.get()](int /*listener*/, int fd) {
    // Shared by the copies of the job, which the pool drops when it stops.
    self->threads_.Run([self, socket = std::make_shared<Descriptor>(fd)] {
      ServeRestConnection(std::move(*socket), self->shared_);
    });
  };
  const RestOptions& settings = server->shared_.options;
  PARAMO_RETURN_IF_ERROR(
      server->acceptor_->Start(settings.users, settings.tls, serve));
  return server;
}

RestServer::~RestServer() {
  Drain();
  acceptor_.reset();
  eventfd_write(shared_.stop.get(), 1);
  threads_.Stop();
}

}  // namespace paramo::serving
