#include "worker/step/trace.h"

#include <fcntl.h>

#include <cmath>
#include <filesystem>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"

namespace paramo {
namespace {

constexpr size_t kTraceBytesMax = size_t{256} << 20;
constexpr const char* kStepPhaseNames[] = {"input", "pull", "compute", "push",
                                           "wait"};

}  // namespace

absl::StatusOr<std::unique_ptr<Trace>> Trace::Open(const std::string& dir,
                                                   const std::string& job,
                                                   uint32_t rank) {
  if (dir.empty()) return nullptr;
  std::error_code error;
  std::filesystem::create_directories(dir, error);
  const std::string path = absl::StrFormat(
      "%s/%s-rank%d-%d.json", dir, job, rank, absl::ToUnixMicros(absl::Now()));
  std::unique_ptr<Trace> trace(new Trace(rank));
  trace->file_ = Descriptor(
      open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0666));
  if (!trace->file_.valid()) {
    const int code = error ? error.value() : errno;
    return ErrnoStatus(code, "--trace-dir: cannot write to " + Printable(dir));
  }
  trace->Append(absl::StrFormat(R"([{"name":"process_name","ph":"M","pid":%d,)"
                                R"("args":{"name":"%s rank %d"}})",
                                rank + 1, job, rank));
  LogInfo("writing a trace to %s", Printable(path));
  return trace;
}

Trace::Trace(uint32_t rank)
    : rank_(rank),
      steady_to_unix_(absl::Now() - absl::UnixEpoch() - SteadyClock().Now()) {}

void Trace::AddStep(absl::Duration from, absl::Duration to, double loss,
                    const StepTimes& times) {
  if (!file_.valid()) return;
  std::string events =
      Event("step", from, to,
            std::isfinite(loss) ? absl::StrCat(R"("loss":)", loss) : "");
  for (const StepTimes::Span& span : times.spans) {
    events += Event(kStepPhaseNames[static_cast<int>(span.phase)], span.from,
                    span.to, "");
  }
  Append(events);
}

// Viewers treat process 0 as the idle process, hence rank + 1.
std::string Trace::Event(const char* name, absl::Duration from,
                         absl::Duration to, const std::string& args) const {
  const int64_t begin_us = absl::ToInt64Microseconds(from + steady_to_unix_);
  const int64_t end_us = absl::ToInt64Microseconds(to + steady_to_unix_);
  return absl::StrFormat(
      ",\n"
      R"({"name":"%s","ph":"X","pid":%d,"tid":%d,"ts":%d,"dur":%d,"args":{%s}})",
      name, rank_ + 1, rank_ + 1, begin_us, end_us - begin_us, args);
}

void Trace::Append(const std::string& events) {
  const auto write = [this](const std::string& text) {
    return pwrite(file_.get(), text.data(), text.size(), bytes_) ==
           std::ssize(text);
  };
  const bool fits = bytes_ + events.size() < kTraceBytesMax;
  if (fits && write(events + "]")) {
    bytes_ += events.size();
    return;
  }
  LogWarning("tracing stops: %s", fits ? "a write failed; is the disk full?"
                                       : "the trace has reached 256 MiB");
  if (ftruncate(file_.get(), bytes_ + 1) == 0) write("]");
  file_ = Descriptor();
}

}  // namespace paramo
