// A call without a connection, which keeps what its service says.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/transport/server/side_call.h"

namespace paramo {

// The client takes each message when the test says so.
class RecordedCall final : public SideCall {
 public:
  void Send(Bytes message, std::function<void(bool ok)> sent) override {
    MutexLock lock(mu_);
    messages_.push_back(*message);
    sent_ = std::move(sent);
  }
  void Finish(const absl::Status& status, Bytes last) override {
    MutexLock lock(mu_);
    if (last != nullptr) messages_.push_back(*last);
    status_ = status;
    finished_.NotifyAll();
  }
  void WhenOver(std::function<void()> over) override {
    over_ = std::move(over);
  }

  // The client has the last message; or, for false, has gone.
  void Taken(bool ok = true) {
    std::function<void(bool)> sent;
    {
      MutexLock lock(mu_);
      sent = std::exchange(sent_, nullptr);
    }
    sent(ok);
  }
  void Over() { std::exchange(over_, nullptr)(); }

  std::vector<std::string> messages() const {
    MutexLock lock(mu_);
    return messages_;
  }
  // How it ended; empty while it has not.
  std::optional<absl::Status> status() const {
    MutexLock lock(mu_);
    return status_;
  }
  absl::Status WaitForEnd() {
    MutexLock lock(mu_);
    while (!status_.has_value()) finished_.Wait(mu_);
    return *status_;
  }

 private:
  mutable Mutex mu_;
  CondVar finished_;
  std::vector<std::string> messages_ ABSL_GUARDED_BY(mu_);
  std::function<void(bool)> sent_ ABSL_GUARDED_BY(mu_);
  std::optional<absl::Status> status_ ABSL_GUARDED_BY(mu_);
  std::function<void()> over_;
};

}  // namespace paramo
