// A connection's log, which also counts the failed pushes that nobody read.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <string>
#include <utility>

#include "client/core/lifetime/use_count.h"
#include "paramo/status.h"

namespace paramo::client {

// Owned by the Core. Threads: any; it takes no lock, so it works after a fork.
class ClientLog {
 public:
  // An empty `sink` means stderr.
  explicit ClientLog(std::function<void(const std::string&)> sink)
      : sink_(std::move(sink)) {}

  void Write(const std::string& line);

  // Logs the 1st, 2nd, 4th, 8th, ... failure, so that a loop cannot flood the
  // log.
  void NoteUnreadPush(const Status& failure);
  // Logs the number of failures, unless a line has already shown it.
  void WriteUnreadTotal();
  uint64_t unread_pushes() const { return unread_; }

  // Later lines go to stderr, because what the sink refers to may be gone.
  void Close();

 private:
  std::function<void(const std::string&)> sink_;
  UseCount writers_;
  // Sequentially consistent.
  std::atomic<uint64_t> unread_ = 0;
  std::atomic<uint64_t> logged_ = 0;  // unread_ in the last line
};

}  // namespace paramo::client
