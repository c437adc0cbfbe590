#include "common/base/log.h"

#include <sys/ioctl.h>
#include <unistd.h>

#include <atomic>
#include <cstdio>

#include "absl/strings/escaping.h"
#include "absl/strings/str_replace.h"
#include "absl/time/clock.h"
#include "absl/time/time.h"

namespace paramo {
namespace {

// Set once by main, before threads start.
std::atomic<LogLevel> g_level{LogLevel::kInfo};
std::string& ProcessName() {
  static std::string* name = new std::string("paramo");
  return *name;
}

// Like the terminal, this belongs to the process. Relaxed: it orders nothing.
std::atomic<bool> g_has_status_line{false};
constexpr char kEraseLine[] = "\r\x1b[K";

}  // namespace

void SetLog(LogLevel level, absl::string_view process) {
  g_level.store(level, std::memory_order_relaxed);
  ProcessName() = std::string(process.data(), process.size());
}

bool ParseLogLevel(absl::string_view text, LogLevel& level) {
  if (text == "debug") return level = LogLevel::kDebug, true;
  if (text == "info") return level = LogLevel::kInfo, true;
  if (text == "warning") return level = LogLevel::kWarning, true;
  if (text == "error") return level = LogLevel::kError, true;
  return false;
}

bool IsLogged(LogLevel level) {
  return level >= g_level.load(std::memory_order_relaxed);
}

void LogLine(LogLevel level, absl::string_view text) {
  if (!IsLogged(level)) return;
  const bool erases =
      g_has_status_line.exchange(false, std::memory_order_relaxed);
  // One write per line, so that lines of several threads do not mix.
  std::string line = absl::StrCat(
      erases ? kEraseLine : "",
      absl::string_view(&"DIWE"[static_cast<int>(level)], 1), " ",
      absl::FormatTime("%H:%M:%E3S", absl::Now(), absl::LocalTimeZone()), " ",
      ProcessName(), " ", text, "\n");
  std::fwrite(line.data(), 1, line.size(), stderr);
}

void SetStatusLine(absl::string_view text) {
  const bool had_line =
      g_has_status_line.exchange(!text.empty(), std::memory_order_relaxed);
  if (text.empty() && !had_line) return;
  // A line that wraps could not be erased.
  winsize size = {};
  const bool knows_width =
      ::ioctl(STDERR_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col > 0;
  const std::string line = absl::StrCat(
      kEraseLine, text.substr(0, knows_width ? size.ws_col - 1 : 79));
  std::fwrite(line.data(), 1, line.size(), stderr);
}

std::string Printable(absl::string_view text, size_t bytes_max) {
  const std::string escaped = absl::StrReplaceAll(
      absl::CHexEscape(text.substr(0, bytes_max)), {{"\\'", "'"}});
  return text.size() <= bytes_max ? escaped : escaped + "...";
}

}  // namespace paramo
