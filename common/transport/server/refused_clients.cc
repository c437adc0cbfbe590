#include "common/transport/server/refused_clients.h"

#include <sys/socket.h>

#include <cerrno>
#include <utility>

namespace paramo {
namespace {

// A client that loses its connection early connects again.
constexpr size_t kRefusedClientsMax = 16;
constexpr absl::Duration kRefusedClientLife = absl::Seconds(5);

}  // namespace

RefusedClients::RefusedClients(std::string message)
    : message_(std::move(message)) {}

void RefusedClients::Add(Descriptor socket, absl::Duration now) {
  if (clients_.size() == kRefusedClientsMax) clients_.pop_front();
  clients_.push_back(
      {std::move(socket), RefusalDialogue(message_), now + kRefusedClientLife});
}

void RefusedClients::AppendEvents(std::vector<pollfd>& events) const {
  for (const Client& client : clients_) {
    events.push_back({client.socket.get(), POLLIN, 0});
  }
}

void RefusedClients::Serve(absl::Duration now) {
  for (Client& client : clients_) {
    if (!Respond(client)) client.closes_at = now;
  }
  std::erase_if(clients_, [now](const Client& client) {
    return client.closes_at <= now;
  });
}

bool RefusedClients::Respond(Client& client) {
  char bytes[4096];
  const ssize_t count = ::recv(client.socket.get(), bytes, sizeof bytes, 0);
  if (count < 0) return errno == EAGAIN || errno == EINTR;
  if (count == 0) return false;
  const std::string response =
      client.dialogue.Respond({bytes, static_cast<size_t>(count)});
  return ::send(client.socket.get(), response.data(), response.size(),
                MSG_NOSIGNAL) == static_cast<ssize_t>(response.size());
}

}  // namespace paramo
