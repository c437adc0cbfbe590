#include "tests/chaos/pacing.h"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>

#include "common/base/descriptor.h"
#include "common/base/status.h"
#include "tests/chaos/ledger.h"

namespace paramo::chaos {

// The file holds the MonotonicNanos at which the idle pace begins.
absl::Status Pacing::SetFullFor(absl::Duration duration) const {
  const int64_t end_ns = MonotonicNanos() + absl::ToInt64Nanoseconds(duration);
  const Descriptor fd(
      ::open(file.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
  if (::write(fd.get(), &end_ns, sizeof end_ns) == sizeof end_ns) {
    return absl::OkStatus();
  }
  return ErrnoStatus(errno, "cannot write " + file);
}

absl::Duration Pacing::ReadPace() const {
  if (idle == absl::ZeroDuration()) return full;
  const Descriptor fd(::open(file.c_str(), O_RDONLY | O_CLOEXEC));
  int64_t end_ns = 0;
  if (::read(fd.get(), &end_ns, sizeof end_ns) != sizeof end_ns) return full;
  return MonotonicNanos() < end_ns ? full : idle;
}

}  // namespace paramo::chaos
