// Keeps the connections of refused users open until they have their error.
#pragma once

#include <poll.h>

#include <deque>
#include <string>
#include <vector>

#include "absl/time/time.h"
#include "common/base/descriptor.h"
#include "common/transport/server/refusal_dialogue.h"

namespace paramo {

// Holds few connections, each for a short time, and never blocks. Refused users
// therefore cannot use up the connections of the others.
// Threads: one at a time.
class RefusedClients {
 public:
  explicit RefusedClients(std::string message);

  // `socket` does not block.
  void Add(Descriptor socket, absl::Duration now);

  // Appends the events after which Serve has work.
  void AppendEvents(std::vector<pollfd>& events) const;

  // Responds to what has arrived, and closes ended and old connections.
  void Serve(absl::Duration now);

  bool empty() const { return clients_.empty(); }

 private:
  struct Client {
    Descriptor socket;
    RefusalDialogue dialogue;
    absl::Duration closes_at;
  };

  // Returns false if the connection has ended.
  static bool Respond(Client& client);

  const std::string message_;
  std::deque<Client> clients_;  // the oldest first
};

}  // namespace paramo
