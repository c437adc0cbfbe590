// Encodes a cluster state as its difference from the previous one. The state
// and the number of watchers both grow with the cluster, so sending it whole
// would cost quadratic bytes per change. Deltas work on serialized bytes and
// need no change when the state gains a field.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <string>

#include "common/base/mutex.h"

namespace paramo {
namespace v1 {
class ClusterState;
}  // namespace v1

// The sending end, shared by all watches. Threads: any.
class StateEncoder {
 public:
  // Returns the message that carries `state` whole. Versions must increase.
  std::string Add(const v1::ClusterState& state);
  // Returns the message that takes a watcher from one version to a later one,
  // or null if the watcher needs the whole state.
  std::shared_ptr<const std::string> Between(uint64_t from, uint64_t to) const;
  void Clear();

 private:
  struct Step {
    uint64_t to = 0;
    std::string bytes;  // a ClusterState with one delta
  };

  mutable Mutex mu_;
  uint64_t version_ ABSL_GUARDED_BY(mu_) = 0;
  std::string whole_ ABSL_GUARDED_BY(mu_);
  std::map<uint64_t, Step> steps_ ABSL_GUARDED_BY(mu_);  // by base version
  size_t step_bytes_ ABSL_GUARDED_BY(mu_) = 0;
};

// The receiving end of one watch.
class StateDecoder {
 public:
  // Returns false if the message is damaged; the watch must then start again.
  bool Decode(std::string message, v1::ClusterState& state);
  // Like Decode, but does not parse the state that results from a delta. The
  // next Decode verifies that state too.
  bool Skip(std::string message);

 private:
  // Leaves the parsed message in `parsed`.
  bool Advance(std::string message, v1::ClusterState& parsed);

  std::string whole_;  // the previous state
};

}  // namespace paramo
