#include "common/base/progress_line.h"

#include <unistd.h>

#include <cmath>
#include <cstdlib>
#include <utility>

#include "absl/strings/str_format.h"
#include "absl/strings/string_view.h"
#include "common/base/log.h"

namespace paramo {
namespace {

constexpr absl::Duration kFirstLineAfter = absl::Seconds(1);
constexpr absl::Duration kRedrawPeriod = absl::Milliseconds(250);
constexpr absl::Duration kLogPeriod = absl::Seconds(30);

// A background job would draw over the shell's prompt.
bool CanDraw() {
  const char* kind = std::getenv("TERM");
  return ::tcgetpgrp(STDERR_FILENO) == ::getpgrp() &&
         (kind == nullptr || absl::string_view(kind) != "dumb");
}

}  // namespace

ProgressLine::ProgressLine(absl::Duration now, Log log)
    : log_(std::move(log)),
      check_at_(now + kFirstLineAfter),
      log_at_(now + kLogPeriod) {}

void ProgressLine::Show(const std::string& text, absl::Duration now,
                        bool is_news) {
  check_at_ = now + kRedrawPeriod;
  if (!log_ && !IsLogged(LogLevel::kInfo)) return;
  if (CanDraw()) {
    is_drawn_ = true;
    return SetStatusLine(text);
  }
  if (now < log_at_ && !is_news) return;
  log_at_ = now + kLogPeriod;
  if (log_) {
    log_(text);
  } else {
    LogLine(LogLevel::kInfo, text);
  }
}

void ProgressLine::Clear() {
  if (std::exchange(is_drawn_, false)) SetStatusLine("");
}

void Forecast::Observe(double done, absl::Duration now) {
  if (done < last_.done) recent_.clear();
  last_ = {done, now};
  if (recent_.empty() || now - recent_.back().at >= absl::Seconds(1)) {
    recent_.push_back(last_);
  }
  while (recent_.size() > 1 && now - recent_[1].at >= kWindow) {
    recent_.pop_front();
  }
}

std::optional<double> Forecast::per_second() const {
  if (recent_.empty()) return std::nullopt;
  const Point& first = recent_.front();
  if (last_.done <= first.done || last_.at <= first.at) return std::nullopt;
  return (last_.done - first.done) / absl::ToDoubleSeconds(last_.at - first.at);
}

std::optional<absl::Duration> Forecast::Remaining(double total) const {
  const std::optional<double> rate = per_second();
  if (!rate || total < last_.done) return std::nullopt;
  return absl::Seconds((total - last_.done) / *rate);
}

std::string DescribeRemaining(std::optional<absl::Duration> time) {
  if (!time) return "";
  const double seconds = std::ceil(absl::ToDoubleSeconds(*time));
  if (seconds < 100) return absl::StrFormat(", %.0f s left", seconds);
  if (seconds < 6000) return absl::StrFormat(", %.0f min left", seconds / 60);
  return absl::StrFormat(", %.1f h left", seconds / 3600);
}

}  // namespace paramo
