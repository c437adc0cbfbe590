// While a connection's calls are being refused, its small admitted calls wait
// here, as the bytes that the gate has passed. An open call has about 1 KiB of
// scattered state, which would leave the cache during the wait.
//
// All frames stay in order, so a buffered call also delays the pings and
// cancellations behind it. Without refusals, nothing is buffered.
#pragma once

#include <atomic>
#include <cstddef>
#include <deque>
#include <string>

#include "server/rpc/method.h"

namespace paramo::rpc {

// What a session knows about a call before nghttp2 opens its stream.
struct CallHead {
  const Methods::value_type* method = nullptr;
  absl::Duration deadline;
  absl::Duration buffered_for;
  bool is_screened = false;  // The method has admitted or refused the call.
  absl::Status verdict;
};

// Threads: one.
class CallBuffer {
 public:
  // `total` counts the calls in all buffers, and must outlive this one.
  explicit CallBuffer(std::atomic<size_t>& total) : total_(total) {}
  ~CallBuffer() { total_ -= calls_.size(); }
  CallBuffer(const CallBuffer&) = delete;
  CallBuffer& operator=(const CallBuffer&) = delete;

  void NoteRefusal(absl::Duration now) {
    refused_at_ = now;
    was_last_screened_ = true;
  }
  // Precedes each HEADERS frame. Adds the call if it may wait, or if earlier
  // calls wait. `request` is empty unless it has arrived whole.
  void Offer(const CallHead& head, absl::string_view request,
             absl::Duration now);
  // Adds bytes to the newest call. The buffer must not be empty.
  void Append(absl::string_view bytes);
  // Removes the oldest call. Its bytes are valid until the next change.
  absl::string_view Pop(absl::Duration now, CallHead& head);

  size_t size() const { return calls_.size(); }
  // Whether all calls must be opened now, because the buffer is full or the
  // newest call may not wait.
  bool MustFlush() const;
  // Frees the memory of an empty buffer.
  void Trim();

 private:
  struct Entry {
    CallHead head;
    absl::Duration added_at;
    size_t bytes = 0;
  };

  bool MayWait(const CallHead& head, absl::string_view request,
               absl::Duration now) const;

  std::atomic<size_t>& total_;
  std::deque<Entry> calls_;
  std::string bytes_;
  size_t popped_ = 0;               // of bytes_
  bool was_last_screened_ = false;  // of all calls, including refused ones
  bool may_newest_wait_ = false;
  absl::Duration refused_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo::rpc
