// Reads a stream's messages while their consumer is busy.
#pragma once

#include <grpcpp/generic/generic_stub.h>

#include <cstddef>
#include <string>
#include <utility>
#include <vector>

#include "common/base/mutex.h"
#include "common/transport/byte_buffer.h"
#include "common/transport/completion.h"

namespace paramo {

// Messages that wait in the transport's buffers can be read only one by one,
// without knowing whether more follow. This class collects the messages, so
// that the consumer can skip outdated ones. Reading pauses at `bytes_max`.
//
// Threads: one consumer, and the thread that completes the stream's operations.
class StreamInbox final : private Completion {
 public:
  StreamInbox(grpc::GenericClientAsyncReaderWriter& stream, size_t bytes_max)
      : stream_(stream), bytes_max_(bytes_max) {}

  // Waits for a message, and returns all that have arrived, oldest first.
  // Returns none at the end of the stream.
  std::vector<std::string> TakeAll() {
    MutexLock lock(mu_);
    ReadIfIdle();
    while (messages_.empty() && !has_ended_) changed_.Wait(mu_);
    bytes_ = 0;
    ReadIfIdle();
    return std::exchange(messages_, {});
  }

  // Waits until no read is pending. Call this before the destructor, once the
  // stream has ended or is cancelled.
  void Stop() {
    MutexLock lock(mu_);
    has_ended_ = true;
    while (is_reading_) changed_.Wait(mu_);
  }

 private:
  void ReadIfIdle() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    if (is_reading_ || has_ended_ || bytes_ >= bytes_max_) return;
    is_reading_ = true;
    stream_.Read(&incoming_, static_cast<Completion*>(this));
  }

  void Complete(bool ok) override {
    MutexLock lock(mu_);
    is_reading_ = false;
    if (ok) {
      messages_.push_back(ToRope(incoming_).Flatten());
      incoming_.Clear();
      bytes_ += sizeof(std::string) + messages_.back().size();
      ReadIfIdle();
    } else {
      has_ended_ = true;
    }
    changed_.NotifyOne();
  }

  grpc::GenericClientAsyncReaderWriter& stream_;
  const size_t bytes_max_;
  Mutex mu_;
  CondVar changed_;
  grpc::ByteBuffer incoming_;  // gRPC writes it while a read is pending
  std::vector<std::string> messages_ ABSL_GUARDED_BY(mu_);
  size_t bytes_ ABSL_GUARDED_BY(mu_) = 0;
  bool is_reading_ ABSL_GUARDED_BY(mu_) = false;
  bool has_ended_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo
