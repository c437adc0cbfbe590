#include "server/service/requests/session_queues.h"

#include <utility>

#include "server/service/requests/helpers.h"

namespace paramo {

void SessionQueues::Run(SessionId session, std::function<void()> request) {
  if (helpers_ == nullptr || !helpers_->are_many()) return request();
  {
    MutexLock lock(mu_);
    const auto [queue, is_new] = queues_.try_emplace(session);
    queue->second.push_back(std::move(request));
    if (!is_new) return;
  }
  if (!helpers_->Call([this, session] { Drain(session); })) Drain(session);
}

void SessionQueues::Drain(SessionId session) {
  for (;;) {
    std::vector<std::function<void()>> requests;
    {
      MutexLock lock(mu_);
      requests.swap(queues_[session]);
      if (requests.empty()) {
        queues_.erase(session);
        return;
      }
    }
    for (const auto& request : requests) request();
  }
}

}  // namespace paramo
