#include "server/service/startup/startup_progress.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"

namespace paramo {

void StartupProgress::SetOwner(const Owner& owner) {
  MutexLock lock(mu_);
  owner_ = owner;
}

void StartupProgress::Set(absl::string_view phase, uint64_t done_bytes,
                          uint64_t total_bytes, absl::string_view detail) {
  std::string text(phase);
  if (total_bytes > 0) {
    const auto total = static_cast<double>(total_bytes);
    const auto done = static_cast<double>(std::min(done_bytes, total_bytes));
    const bool is_large = total >= 1e9;
    const double unit = is_large ? 1e9 : 1e6;
    absl::StrAppendFormat(&text, ": %.1f of %.1f %s", done / unit, total / unit,
                          is_large ? "GB" : "MB");
  }
  if (!detail.empty()) absl::StrAppend(&text, ", ", detail);
  MutexLock lock(mu_);
  text_ = std::move(text);
  ++steps_;
}

void StartupProgress::Clear() {
  MutexLock lock(mu_);
  text_.clear();
}

std::string StartupProgress::Text() const {
  MutexLock lock(mu_);
  return text_;
}

std::string StartupProgress::Refusal() const {
  const std::string text = Text();
  return text.empty() ? "the server is starting; try again"
                      : absl::StrCat("the server is starting: ", text);
}

StartupProgress::Owner StartupProgress::owner() const {
  MutexLock lock(mu_);
  return owner_;
}

uint64_t StartupProgress::steps() const {
  MutexLock lock(mu_);
  return steps_;
}

}  // namespace paramo
