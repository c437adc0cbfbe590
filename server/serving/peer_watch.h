// What the other serving processes of the group say about themselves: which
// versions they have, and whether their flags agree with ours.
#pragma once

#include <cstdint>
#include <deque>
#include <set>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "common/serving/replica_set.h"
#include "common/versions/version_list.h"

namespace paramo::serving {

// The parts of GroupMember::store_id, which tells where a process reads its
// rows and how it keeps them.
inline constexpr uint32_t kStoreUrlBits = 0x000FFFFF;     // of a checksum
inline constexpr uint32_t kApproximateBits = 0x7FF00000;  // of a checksum
inline constexpr uint32_t kInt8RowsBit = 0x80000000;

// The flags of one process that the rest of its group must agree with.
struct GroupMember {
  std::string model;
  std::string alias;      // empty for a fixed version
  uint32_t store_id = 0;  // see above
  uint32_t shards = 1;
  uint32_t number = 0;  // in --peers
};

// How far the peers are with one version.
struct PeerSurvey {
  // Fails unless each other shard has a copy that has loaded the version.
  absl::Status coverage;
  bool some_lag = false;       // a healthy peer has not loaded it yet
  uint64_t other_version = 0;  // another one that a peer serves, if any
};

// Only Refresh makes calls; the other methods use its replies. Threads: one.
class PeerWatch {
 public:
  PeerWatch(GroupMember self, const std::vector<std::string>& addresses,
            const tls::CredentialsPtr& tls);
  ~PeerWatch();

  // It waits up to a second for a peer that does not respond.
  void Refresh();

  PeerSurvey Survey(uint64_t version) const;
  // The versions that the peers with our alias are switching to, or have.
  std::set<uint64_t> ListNextVersions() const;
  // Fails if a peer has another model, number, shard count, alias, store, row
  // format or set of indexes. `list` and `wanted` are from our store.
  absl::Status CheckFlags(const versions::VersionList& list,
                          const versions::Version& wanted) const;

 private:
  struct Peer;

  // These return how the peer differs, or "".
  std::string CompareRows(const Peer& peer) const;
  std::string CompareSource(const Peer& peer, const versions::VersionList& list,
                            const versions::Version& wanted) const;
  std::string CompareStorage(const Peer& peer) const;

  const GroupMember self_;
  std::deque<ReplicaSet> links_;  // one per peer
  std::vector<Peer> peers_;
};

}  // namespace paramo::serving
