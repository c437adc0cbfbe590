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

// A use on another stream that may still run when its memory is freed.
struct EarlyFree {
  StreamId owner;  // the allocating stream
  Point use;
  std::string description;
};

// The uses of one allocation that may still race. Any thread may call.
//
// 1. Two uses of a byte must be ordered, unless both are reads.
// 2. CUDA's caching allocator hands out memory that queued kernels of the
//    allocating stream may still use. An allocation is therefore a write.
// 3. That allocator reuses freed memory at once on the allocating stream, and
//    waits only for the streams of `record_stream`. A free is early unless
//    every use precedes the next kernel of one of those streams.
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

  // Returns the uses for which a free would now be early.
  std::vector<EarlyFree> CheckFree() const {
    const std::lock_guard lock(mutex_);
    std::vector<EarlyFree> found;
    for (const Access& access : accesses_) {
      const auto follows = [&](StreamId owner) {
        return order.Precedes(access.point, owner);
      };
      if (std::ranges::any_of(owners_, follows)) continue;
      found.push_back({owners_.front(), access.point, access.Describe()});
    }
    return found;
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

// Keeps races for the end of the test, because a program may catch an error.
// Any thread may call.
//
// An early free is a race only if the allocating stream runs its next kernel
// without having waited for the use. FSDP2 frees its gradients early, and waits
// in time. A later wait of the host is no excuse, because that is usually luck.
class RaceLog {
 public:
  void Add(const std::string& race) {
    const std::lock_guard lock(mutex_);
    lines_ += race + '\n';
  }

  void Add(EarlyFree free) {
    const std::lock_guard lock(mutex_);
    frees_.push_back(std::move(free));
  }

  // Judges the early frees of a stream that is about to run a kernel.
  void CheckFrees(StreamId stream) {
    const std::lock_guard lock(mutex_);
    std::erase_if(frees_, [&](const EarlyFree& free) {
      if (free.owner != stream) return false;
      if (!order.HasWaitedFor(stream, free.use)) {
        lines_ += c10::str("stream race: memory of stream ", stream,
                           " is freed without record_stream or a wait for ",
                           free.description, "\n");
      }
      return true;
    });
  }

  // Returns a line for each race, and forgets the early frees.
  std::string Take() {
    const std::lock_guard lock(mutex_);
    frees_.clear();
    return std::exchange(lines_, {});
  }

 private:
  std::mutex mutex_;
  std::string lines_;
  std::vector<EarlyFree> frees_;
};

inline RaceLog& races = *new RaceLog;  // outlives the interpreter

}  // namespace counting
