// Calls beside the data plane: the cluster's state, health, administration.
// Few, small, and on the data server's own loops. gRPC would run them on
// threads of its own, but whatever waits inside gRPC also takes what comes for
// the data plane, and then has to wake the thread that wants it.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/tls/identity.h"

namespace paramo {

// One call, as its service sees it. Threads: any, one at a time; nothing here
// waits. It lives as long as somebody holds it or gRPC needs it.
class SideCall {
 public:
  using Bytes = std::shared_ptr<const std::string>;
  virtual ~SideCall() = default;

  // Sends a message. `sent` is called when the next one, or the end, may
  // follow; with false when the call is over. Maybe before this returns.
  virtual void Send(Bytes message, std::function<void(bool ok)> sent) = 0;
  // Ends the call, after a last message if there is one. Once, and not while a
  // message is being sent.
  virtual void Finish(const absl::Status& status, Bytes last = nullptr) = 0;
  // `over` is called when the client has all or wants no more. To be set by
  // the handler, before it returns.
  virtual void WhenOver(std::function<void()> over) = 0;

  virtual const tls::Identity& identity() const {
    return tls::Identity::Anonymous();
  }
  // The time that was left until the deadline when the handler was called.
  virtual absl::Duration timeout() const { return absl::InfiniteDuration(); }
};

// To gRPC a call with one answer is a stream of one message, so all methods are
// alike. `handler` runs on a loop's thread, with the client's first message.
struct SideMethod {
  std::string name;
  std::function<void(std::shared_ptr<SideCall> call, std::string request)>
      handler;
};

struct SideService {
  std::string name;  // with its package
  std::vector<SideMethod> methods;
};

}  // namespace paramo
