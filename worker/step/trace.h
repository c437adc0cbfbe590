// A worker's steps as a Chrome trace, which Perfetto and chrome://tracing open.
#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "common/base/descriptor.h"
#include "common/config/json.h"
#include "worker/step/step_meter.h"

namespace paramo {

// The file is valid JSON after every step, so a killed worker leaves a trace.
// Tracing stops with a warning at 256 MiB or after a write error. Threads: one.
class Trace {
 public:
  // Creates `dir`/JOB-rankRANK-MICROSECONDS.json. Returns null if `dir` is
  // empty. Errors: those of the file system.
  static absl::StatusOr<std::unique_ptr<Trace>> Open(const std::string& dir,
                                                     const std::string& job,
                                                     uint32_t rank);

  // Times are those of SteadyClock.
  void AddStep(absl::Duration from, absl::Duration to, double loss,
               const StepTimes& times);

 private:
  explicit Trace(uint32_t rank);
  std::string Event(const char* name, absl::Duration from, absl::Duration to,
                    const JsonValue& args) const;
  void Append(const std::string& events);

  const uint32_t rank_;
  const absl::Duration steady_to_unix_;
  Descriptor file_;
  size_t bytes_ = 0;  // before the closing bracket
};

}  // namespace paramo
