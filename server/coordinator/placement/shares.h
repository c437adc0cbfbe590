// How large a share of the replicas each server should hold.
#pragma once

#include <cstdint>
#include <map>

namespace paramo {

// A server has a full share unless it is clearly smaller than the others.
class Shares {
 public:
  static constexpr int kFull = 100;

  // The bytes that a server has for rows.
  struct Size {
    int64_t disk = 0;
    int64_t memory = 0;  // 0 = unknown
  };

  // In percent, from 1 to kFull.
  int Of(uint32_t server) const;
  // Any other value than those stands for a full share.
  void Set(uint32_t server, uint32_t percent);

  // Adapts the shares of the servers in `sizes`, which together are to hold
  // `total`. A share follows only a change of about a fifth, so the plan does
  // not oscillate. Returns whether a share has changed.
  bool Update(const std::map<uint32_t, Size>& sizes, Size total);

 private:
  std::map<uint32_t, int> reduced_;
};

}  // namespace paramo
