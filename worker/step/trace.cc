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
  const std::string process = absl::StrCat(job, " rank ", rank);
  const JsonValue header =
      JsonValue::Object({{"name", "process_name"},
                         {"ph", "M"},
                         {"pid", rank + 1},
                         {"args", JsonValue::Object({{"name", process}})}});
  trace->Append("[" + header.DumpCompact());
  LogInfo("writing a trace to %s", Printable(path));
  return trace;
}

Trace::Trace(uint32_t rank)
    : rank_(rank),
      steady_to_unix_(absl::Now() - absl::UnixEpoch() - SteadyClock().Now()) {}

void Trace::AddStep(absl::Duration from, absl::Duration to, double loss,
                    const StepTimes& times) {
  if (!file_.valid()) return;
  JsonValue args = JsonValue::Object();
  if (std::isfinite(loss)) args.Set("loss", loss);
  std::string events = Event("step", from, to, args);
  for (const StepTimes::Span& span : times.spans) {
    events += Event(kStepPhaseNames[static_cast<int>(span.phase)], span.from,
                    span.to, JsonValue::Object());
  }
  Append(events);
}

// Viewers treat process 0 as the idle process, hence rank + 1.
std::string Trace::Event(const char* name, absl::Duration from,
                         absl::Duration to, const JsonValue& args) const {
  const int64_t begin_us = absl::ToInt64Microseconds(from + steady_to_unix_);
  const int64_t end_us = absl::ToInt64Microseconds(to + steady_to_unix_);
  const JsonValue event = JsonValue::Object({{"name", name},
                                             {"ph", "X"},
                                             {"pid", rank_ + 1},
                                             {"tid", rank_ + 1},
                                             {"ts", begin_us},
                                             {"dur", end_us - begin_us},
                                             {"args", args}});
  return ",\n" + event.DumpCompact();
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
