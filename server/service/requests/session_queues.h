// Resumes delayed requests on the helpers, so that the thread that times them
// does not limit a large server.
#pragma once

#include <functional>
#include <map>
#include <vector>

#include "common/base/ids.h"
#include "common/base/mutex.h"

namespace paramo {

class Helpers;

// The requests of one session run one at a time and in order, as they do on an
// event loop. Life: `helpers`, which may be null, stops before this object is
// destroyed. Threads: any.
class SessionQueues {
 public:
  explicit SessionQueues(Helpers* helpers) : helpers_(helpers) {}

  // Uses the calling thread if there are few helpers, or if none is idle.
  void Run(SessionId session, std::function<void()> request);

 private:
  void Drain(SessionId session);

  Helpers* const helpers_;

  Mutex mu_;
  // A session has an entry while a thread is responsible for it.
  std::map<SessionId, std::vector<std::function<void()>>> queues_
      ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
