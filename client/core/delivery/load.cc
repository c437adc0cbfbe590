#include "client/core/delivery/load.h"

#include <algorithm>

#include "client/core/delivery/session.h"
#include "common/base/limits.h"

namespace paramo::client {
namespace {

// One request is written while the connection takes the one before it. Their
// memory then serves the next two.
constexpr size_t kUnsentMax = 2;

constexpr size_t kTransferBytesMin = size_t{16} << 20;

}  // namespace

bool Load::HasRoom(const Call& call, size_t parcel_bytes) const {
  if (requests == 0) return true;
  // A step's requests wait for those of other workers. That cannot deadlock as
  // long as each connection sends them by call, and then by shard.
  const bool overtakes =
      !waiting.empty() && waiting.begin()->first < call.number;
  if (transfers > 0 && (unsent >= kUnsentMax || overtakes)) return false;
  return requests < kRequestsPerServerMax &&
         bytes + parcel_bytes <= BytesMax(call);
}

size_t Load::BytesMax(const Call& call) const {
  if (transfers == 0) return kBytesPerServerMax;
  const size_t share =
      std::max(kBytesPerServerMax / transfers, kTransferBytesMin);
  // Pulls that wait for a round must not keep back those that their worker
  // needs to end that round, however small the shared memory is.
  const bool may_wait =
      !call.is_push && call.session != nullptr && call.session->has_rounds();
  if (shared_bytes == 0 || may_wait) return share;
  return std::min(share, shared_bytes / 2);  // pushes and pulls get half each
}

}  // namespace paramo::client
