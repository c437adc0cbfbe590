// Remembers the servers of other clusters that were refused, so that health can
// name them. They may be the survivors of a cluster whose store was lost.
#pragma once

#include <cstddef>
#include <map>
#include <string>

#include "absl/time/time.h"

namespace paramo {

namespace v1 {
class RegisterServerRequest;
}  // namespace v1

// Owned by the core and used on its thread. Nothing here is stored.
class ForeignServers {
 public:
  // A starting server exits when it is refused, so its last attempt has to stay
  // visible for a while. A running server repeats its attempt.
  static constexpr absl::Duration kLinger = absl::Seconds(30);
  // Each entry is a label of a metric.
  static constexpr size_t kEntriesMax = 16;

  // Logs the first refusal of each address.
  void NoteRefused(const v1::RegisterServerRequest& request,
                   absl::Duration now);

  // Forgets the refused process that had this server's address or name.
  void NoteRegistered(const v1::RegisterServerRequest& request);

  // Returns the number of tables that each refused server knows, by address.
  std::map<std::string, int> ListRecent(absl::Duration now) const;

 private:
  struct Refusal {
    std::string name;
    int tables = 0;
    absl::Duration at;
  };

  std::map<std::string, Refusal> refusals_;  // by address
};

}  // namespace paramo
