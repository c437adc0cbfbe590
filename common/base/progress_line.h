// Shows the progress of long work: on one line in a terminal, and every half
// minute in a log.
#pragma once

#include <deque>
#include <functional>
#include <optional>
#include <string>

#include "absl/time/time.h"

namespace paramo {

// Times are those of a steady clock. Threads: one at a time.
class ProgressLine {
 public:
  using Log = std::function<void(const std::string&)>;

  // `log` gets the lines unless stderr is the terminal of the foreground job.
  // Without it, the lines are log lines, and obey the log's level.
  explicit ProgressLine(absl::Duration now, Log log = nullptr);
  ~ProgressLine() { Clear(); }
  ProgressLine(const ProgressLine&) = delete;
  ProgressLine& operator=(const ProgressLine&) = delete;

  // Work that takes under a second shows nothing.
  bool IsDue(absl::Duration now) const { return now >= check_at_; }
  // Call it if IsDue. With `is_news`, a log gets the text at once.
  void Show(const std::string& text, absl::Duration now, bool is_news = false);
  // Erases the line from the terminal, as before output on stdout.
  void Clear();

 private:
  const Log log_;
  absl::Duration check_at_;
  absl::Duration log_at_;
  bool is_drawn_ = false;
};

// Extrapolates from recent progress, because the pace of long work changes, as
// when a table outgrows memory.
class Forecast {
 public:
  // The rate is that since the last observation that is at least this old.
  static constexpr absl::Duration kWindow = absl::Seconds(15);

  // `done` is in any unit. If it falls, the forecast begins again.
  void Observe(double done, absl::Duration now);

  // These are empty unless there has been recent progress.
  std::optional<double> per_second() const;
  std::optional<absl::Duration> Remaining(double total) const;

 private:
  struct Point {
    double done = 0;
    absl::Duration at;
  };

  std::deque<Point> recent_;  // at least a second apart
  Point last_;
};

// For example ", 3 min left", or "" if the time is unknown.
std::string DescribeRemaining(std::optional<absl::Duration> time);

}  // namespace paramo
