// The pushes, or the pulls, that one connection has in flight, and whether
// there is room for more.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>

#include "client/core/calls/call.h"

namespace paramo::client {

// A call of this size uses the transfer threads and their connections.
inline constexpr size_t kLargeCallBytes = size_t{4} << 20;

// The number of the two connections that all other calls use, which share their
// loads. A server's transfer connections are numbered from 1.
inline constexpr uint32_t kOrdinaryConnection = 0;

// Threads: the owner of Delivery serialises all calls.
struct Load {
  // Whether `call` may add a parcel of `parcel_bytes`.
  bool HasRoom(const Call& call, size_t parcel_bytes) const;

  // The server's transfer connections; 0 in a load of the ordinary ones.
  uint32_t transfers = 0;
  size_t shared_bytes = 0;  // of the connection's shared memory; 0 without any
  size_t requests = 0;
  size_t bytes = 0;
  size_t unsent = 0;  // requests that a transfer connection has not yet taken
  std::map<uint64_t, std::shared_ptr<Call>> waiting;  // by number

 private:
  size_t BytesMax(const Call& call) const;
};

}  // namespace paramo::client
