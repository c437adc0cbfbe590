// How much log a server lets accumulate before it flushes rows, slows pushes
// down, or refuses them. See docs/reference/configuration.md.
//
//   unflushed log   0 ... T ...... 1.25 T .......... 2 T
//                         flushing  pushes are paced  pushes are refused
//
// The log on disk is up to 2.7 times the unflushed log, because shards are
// flushed in turn and share its segments.
#pragma once

#include <cstdint>

#include "absl/time/time.h"

namespace paramo {

// A pure state machine. Threads: one at a time.
class LogBudget {
 public:
  struct Options {
    uint64_t fixed_trigger = 0;  // bytes; 0: derived from the readings
    absl::Duration replay_time = absl::Seconds(30);
    uint64_t segment_bytes = 0;
  };

  // Byte counts. Those marked as totals only grow.
  struct Reading {
    uint64_t unflushed_log = 0;
    uint64_t log_on_disk = 0;
    uint64_t tables = 0;
    uint64_t disk_free = ~uint64_t{0} >> 1;
    uint64_t logged_total = 0;
    uint64_t stored_total = 0;    // by flushes and merges
    uint64_t replay_work_ns = 0;  // total time of applying and fetching
    bool flushing = false;        // a flush is being written
    bool replaying = false;       // the log is that of the last run
  };

  explicit LogBudget(const Options& options);

  // `elapsed` is the time since the last call.
  void Update(const Reading& reading, absl::Duration elapsed);

  // T: twice the size of the tables, so that rewriting all rows takes about a
  // third of the disk's time. It is less if twice that much log would take
  // longer than `replay_time` to replay, or if the disk is small.
  uint64_t trigger() const { return static_cast<uint64_t>(trigger_); }

  // 0 while flushing keeps up, and 1 where pushes must be refused.
  double pressure() const { return pressure_; }

  // 0 while copies can take their time, and 1 where the log that they keep on
  // the disk begins to slow down pushes.
  double urgency() const { return urgency_; }

  // Whether log that only lagging peers need must be released.
  bool is_short() const { return is_short_; }

  // The largest trigger that the options allow.
  static uint64_t TriggerMax(const Options& options);

 private:
  void Measure(const Reading& reading, absl::Duration elapsed);
  double DeriveTrigger(const Reading& reading) const;

  const Options options_;
  Reading last_;

  // Sums that decay as more bytes come, and whose ratios are the estimates.
  double work_seconds_;
  double work_bytes_;
  double disk_seconds_;
  double disk_bytes_;

  double trigger_;
  // Where pacing is anchored. It follows a falling trigger only as fast as the
  // log shrinks, so that a new estimate does not stop the pushes.
  double anchor_ = 0;
  double pressure_ = 0;
  double urgency_ = 0;
  bool is_short_ = false;
};

}  // namespace paramo
