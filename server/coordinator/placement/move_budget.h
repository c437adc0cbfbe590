// Limits the moves of one kind that each server takes part in at a time.
#pragma once

#include <cstdint>
#include <map>

namespace paramo {

// The copies that a server sends at a time, and the copies that it receives. A
// primary sends one server no more checkpoints at a time either. The same limit
// applies to the primaries that a server gives up or gains in one round.
inline constexpr int kMovesPerServer = 4;

class MoveBudget {
 public:
  // Whether both ends are below the limit.
  bool Allows(uint32_t from, uint32_t to) {
    return sent_[from] < kMovesPerServer && received_[to] < kMovesPerServer;
  }
  // Counts the move and returns true, if it is allowed.
  bool TryTake(uint32_t from, uint32_t to) {
    if (!Allows(from, to)) return false;
    Take(from, to);
    return true;
  }
  void Take(uint32_t from, uint32_t to) {
    ++sent_[from];
    ++received_[to];
  }

 private:
  std::map<uint32_t, int> sent_;
  std::map<uint32_t, int> received_;
};

}  // namespace paramo
