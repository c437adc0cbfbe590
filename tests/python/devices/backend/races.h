// Finds uses of the device's memory that nothing orders.
#pragma once

#include <c10/util/StringUtil.h>

#include <algorithm>
#include <cstdint>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "tests/python/devices/backend/region.h"
#include "tests/python/devices/backend/stream_order.h"

namespace counting {

enum class Use { kRead, kWrite };

// The uses of one allocation that may still race. Any thread may call.
//
// 1. Two uses of a byte must be ordered, unless both are reads.
// 2. CUDA's caching allocator hands out memory that queued kernels of the
//    allocating stream may still use. An allocation is therefore a write.
// 3. That allocator reuses freed memory at once on the allocating stream, and
//    waits only for the streams of `record_stream`. Every use must precede the
//    next kernel of one of those streams.
class History {
 public:
  explicit History(int64_t bytes) : owners_{current_stream} {
    accesses_.push_back({"the allocation", Use::kWrite, Region::Dense(0, bytes),
                         order.LastLaunch(current_stream)});
  }

  // Adds a use on the current stream, and describes its race if there is one.
  // `name` must outlive the allocation.
  std::optional<std::string> Add(std::string_view name, Use use,
                                 const Region& region) {
    const std::lock_guard lock(mutex_);
    const Access added{name, use, region, order.Launch(current_stream)};
    std::optional<std::string> race;
    std::erase_if(accesses_, [&](const Access& earlier) {
      if (earlier.point.stream == current_stream ||
          order.Precedes(earlier.point, current_stream)) {
        return added.Replaces(earlier) || order.IsComplete(earlier.point);
      }
      if (added.ConflictsWith(earlier)) {
        race = c10::str("stream race: ", added.Describe(),
                        " does not wait for ", earlier.Describe());
      }
      return false;
    });
    accesses_.push_back(added);
    return race;
  }

  void RecordStream(StreamId stream) {
    const std::lock_guard lock(mutex_);
    if (!std::ranges::contains(owners_, stream)) owners_.push_back(stream);
  }

  // Describes the race that freeing the memory now would cause, if any.
  std::optional<std::string> CheckFree() const {
    const std::lock_guard lock(mutex_);
    for (const Access& access : accesses_) {
      const auto follows = [&](StreamId owner) {
        return order.Precedes(access.point, owner);
      };
      if (std::ranges::any_of(owners_, follows)) continue;
      return c10::str("stream race: memory of stream ", owners_.front(),
                      " is freed without record_stream or a wait for ",
                      access.Describe());
    }
    return std::nullopt;
  }

 private:
  struct Access {
    bool ConflictsWith(const Access& other) const {
      return (use == Use::kWrite || other.use == Use::kWrite) &&
             region.Overlaps(other.region);
    }

    // Whether all that conflicts with `earlier` conflicts with this access too.
    bool Replaces(const Access& earlier) const {
      return (use == Use::kWrite || earlier.use == Use::kRead) &&
             region.Contains(earlier.region);
    }

    std::string Describe() const {
      return c10::str(name, " (", use == Use::kWrite ? "writes" : "reads",
                      " bytes ", region.begin, " to ", region.end,
                      " on stream ", point.stream, ")");
    }

    std::string_view name;
    Use use;
    Region region;
    Point point;
  };

  mutable std::mutex mutex_;
  std::vector<StreamId> owners_;  // the allocating stream is first
  std::vector<Access> accesses_;
};

// Keeps races for the end of the test, because a program may catch an error,
// and because a deleter cannot raise one. Any thread may call.
class RaceLog {
 public:
  void Add(const std::string& race) {
    const std::lock_guard lock(mutex_);
    lines_ += race + '\n';
  }

  std::string Take() {
    const std::lock_guard lock(mutex_);
    return std::exchange(lines_, {});
  }

 private:
  std::mutex mutex_;
  std::string lines_;
};

inline RaceLog& races = *new RaceLog;  // outlives the interpreter

}  // namespace counting
