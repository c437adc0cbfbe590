// Ends the leases of sessions, and repeats pushes long after they were sent.
#pragma once

#include <vector>

#include "tests/sim/hosted_shard.h"
#include "tests/sim/network.h"

namespace paramo::sim {

class World;

// It is harsher than a coordinator: a live client may lose its lease, a release
// may overtake an earlier one, and an ended session may be an exception again.
class Leases {
 public:
  explicit Leases(World& world) : world_(world) {}

  void Start() { Step(); }
  void Stop() { stopped_ = true; }
  void NotePush(Node client, const PushRequest& request);

 private:
  struct Sent {
    Node client;
    PushRequest request;
  };

  void Step();
  void Release();
  void RepeatOldPush();

  World& world_;
  bool stopped_ = false;
  std::vector<Sent> first_pushes_;  // only they could start a session again
};

}  // namespace paramo::sim
