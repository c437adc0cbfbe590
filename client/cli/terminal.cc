#include "client/cli/terminal.h"

#include <sys/ioctl.h>
#include <unistd.h>

#include <algorithm>
#include <cstdint>
#include <cstdio>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_split.h"
#include "absl/time/clock.h"
#include "client/cli/commands.h"
#include "common/base/log.h"

namespace paramo::cli {
namespace {

constexpr absl::Duration kWatchPeriod = absl::Seconds(2);
constexpr char kClearScreen[] = "\x1b[H\x1b[2J";

// Continues the line `start` with `text`. Later lines are indented as far.
std::string WrapAfter(const std::string& start, const std::string& text,
                      size_t columns) {
  const std::string printable = Printable(text, SIZE_MAX);
  std::string out = start;
  size_t column = start.size();
  for (const absl::string_view word :
       absl::StrSplit(printable, ' ', absl::SkipEmpty())) {
    if (column > start.size() && column + 1 + word.size() > columns) {
      absl::StrAppend(&out, "\n", std::string(start.size(), ' '));
      column = start.size();
    }
    absl::StrAppend(&out, " ", word);
    column += 1 + word.size();
  }
  return out + "\n";
}

}  // namespace

size_t FindTerminalColumns() {
  winsize size = {};
  return ::ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 ? size.ws_col : 0;
}

std::string WrapFindings(const std::vector<health::Finding>& findings,
                         size_t columns) {
  int width = 0;
  for (const health::Finding& finding : findings) {
    width = std::max(width, static_cast<int>(finding.what.size()));
  }
  std::string out;
  for (const health::Finding& finding : findings) {
    const std::string start = absl::StrFormat(
        "%-*s  %-4s ", width, finding.what, VerdictName(finding.verdict));
    out += WrapAfter(start, finding.found, columns);
    if (finding.advice.empty()) continue;
    out += WrapAfter(std::string(start.size(), ' '),
                     "advice: " + finding.advice, columns);
  }
  return out;
}

void Watch(bool redraws,
           absl::FunctionRef<absl::StatusOr<std::string>()> render) {
  const bool clears = redraws && ::isatty(STDOUT_FILENO) == 1;
  while (true) {
    const absl::StatusOr<std::string> text = render();
    if (clears) Print(kClearScreen);
    if (text.ok()) {
      Print(*text);
    } else {
      Fail(text.status());
    }
    if (std::ferror(stdout) != 0) return;
    absl::SleepFor(kWatchPeriod);
  }
}

}  // namespace paramo::cli
