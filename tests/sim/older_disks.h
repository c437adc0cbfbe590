// Servers that crash and return on an earlier copy of their disk, with the same
// incarnation (rule 3.18).
#pragma once

namespace paramo::sim {

class Disk;
class Server;
class World;

class OlderDisks {
 public:
  explicit OlderDisks(World& world) : world_(world) {}

  // Copies disks and puts the copies back, until Stop.
  void Start();
  void Stop() { is_stopped_ = true; }

 private:
  void PutBack(Server& server, const Disk& copy);
  bool IsCoveredByGuarantee(Server& server, const Disk& copy) const;

  World& world_;
  bool is_stopped_ = false;
};

}  // namespace paramo::sim
