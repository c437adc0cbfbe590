// How many shards each server leads and holds. The counts follow every change,
// so that choosing a server does not scan all shards.
#pragma once

#include <cstdint>
#include <unordered_map>

namespace paramo {

class ReplicaCounts {
 public:
  // `change` is 1 or -1.
  void AddPrimary(uint32_t server, int change) { led_[server] += change; }
  void AddReplica(uint32_t server, uint32_t primary, int change) {
    held_[server] += change;
    held_for_[Pair(server, primary)] += change;
  }

  int Led(uint32_t server) const { return Get(led_, server); }
  int Held(uint32_t server) const { return Get(held_, server); }
  // Counts only the shards that `primary` leads.
  int HeldFor(uint32_t server, uint32_t primary) const {
    return Get(held_for_, Pair(server, primary));
  }

 private:
  using Counts = std::unordered_map<uint64_t, int>;

  static uint64_t Pair(uint32_t a, uint32_t b) { return uint64_t{a} << 32 | b; }
  static int Get(const Counts& counts, uint64_t key) {
    const auto found = counts.find(key);
    return found == counts.end() ? 0 : found->second;
  }

  Counts led_;
  Counts held_;
  Counts held_for_;
};

}  // namespace paramo
