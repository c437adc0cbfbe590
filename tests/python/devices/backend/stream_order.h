// Vector clocks that say which work of the device is ordered after which.
//
// Kernels run at once, so the clocks describe what CUDA would guarantee, and
// not what has happened.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <mutex>
#include <vector>

namespace counting {

using StreamId = size_t;

inline thread_local StreamId current_stream = 0;

// A place in the work of one stream. Ticks begin at 1.
struct Point {
  StreamId stream = 0;
  int64_t tick = 0;
};

// A set of work: for each stream, all work up to a tick.
class Clock {
 public:
  bool Covers(Point point) const { return point.tick <= Tick(point.stream); }

  bool Covers(const Clock& other) const {
    for (StreamId stream = 0; stream < other.ticks_.size(); ++stream) {
      if (other.ticks_[stream] > Tick(stream)) return false;
    }
    return true;
  }

  Point Advance(StreamId stream) {
    Extend(stream + 1);
    return {stream, ++ticks_[stream]};
  }

  void Join(const Clock& other) {
    Extend(other.ticks_.size());
    for (StreamId stream = 0; stream < other.ticks_.size(); ++stream) {
      ticks_[stream] = std::max(ticks_[stream], other.ticks_[stream]);
    }
  }

 private:
  int64_t Tick(StreamId stream) const {
    return stream < ticks_.size() ? ticks_[stream] : 0;
  }

  void Extend(size_t size) {
    if (size > ticks_.size()) ticks_.resize(size);
  }

  std::vector<int64_t> ticks_;
};

// Holds the clock of each stream, and the work that the host has waited for.
// A wait of one thread counts for all threads. Any thread may call.
class StreamOrder {
 public:
  // Unlike CUDA's pool, never returns a stream twice, which would hide races.
  StreamId AddStream() {
    const std::lock_guard lock(mutex_);
    streams_.emplace_back();
    return streams_.size() - 1;
  }

  // Queues a kernel or a copy.
  Point Launch(StreamId stream) {
    const std::lock_guard lock(mutex_);
    State& state = streams_.at(stream);
    return state.last_launch = state.clock.Advance(stream);
  }

  Point LastLaunch(StreamId stream) const {
    const std::lock_guard lock(mutex_);
    return streams_.at(stream).last_launch;
  }

  // The event has a tick of its own, so that no earlier wait covers the event.
  Clock RecordEvent(StreamId stream) {
    const std::lock_guard lock(mutex_);
    Clock& clock = streams_.at(stream).clock;
    clock.Advance(stream);
    return clock;
  }

  void WaitForEvent(StreamId stream, const Clock& event) {
    const std::lock_guard lock(mutex_);
    streams_.at(stream).clock.Join(event);
  }

  // Returns the work that must end before the stream is idle.
  Clock Queued(StreamId stream) const {
    const std::lock_guard lock(mutex_);
    return streams_.at(stream).clock;
  }

  Clock QueuedAnywhere() const {
    const std::lock_guard lock(mutex_);
    Clock all;
    for (const State& state : streams_) all.Join(state.clock);
    return all;
  }

  void MarkComplete(const Clock& work) {
    const std::lock_guard lock(mutex_);
    complete_.Join(work);
  }

  template <typename Work>  // a Point or a Clock
  bool IsComplete(const Work& work) const {
    const std::lock_guard lock(mutex_);
    return complete_.Covers(work);
  }

  // Whether `point` ends before the next kernel of the stream begins.
  bool Precedes(Point point, StreamId stream) const {
    const std::lock_guard lock(mutex_);
    return complete_.Covers(point) || streams_.at(stream).clock.Covers(point);
  }

  // As `Precedes`, but only through events, without the host's waits.
  bool HasWaitedFor(StreamId stream, Point point) const {
    const std::lock_guard lock(mutex_);
    return streams_.at(stream).clock.Covers(point);
  }

  void SetCapturing(StreamId stream, bool is_capturing) {
    const std::lock_guard lock(mutex_);
    streams_.at(stream).is_capturing = is_capturing;
  }

  bool IsCapturing(StreamId stream) const {
    const std::lock_guard lock(mutex_);
    return streams_.at(stream).is_capturing;
  }

 private:
  struct State {
    Clock clock;
    Point last_launch;
    bool is_capturing = false;
  };

  mutable std::mutex mutex_;
  std::vector<State> streams_{1};  // the default stream is first
  Clock complete_;
};

inline StreamOrder& order = *new StreamOrder;  // outlives the interpreter

}  // namespace counting
