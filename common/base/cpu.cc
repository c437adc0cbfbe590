#include "common/base/cpu.h"

#include "common/base/cpu_features.h"

namespace paramo {

absl::Status CheckCpu() {
  if (const char* problem = FindInstructionSetProblem()) {
    return absl::FailedPreconditionError(problem);
  }
#if defined(__x86_64__)
  if (!__builtin_cpu_supports("pclmul")) {
    return absl::FailedPreconditionError(
        "this processor lacks PCLMULQDQ, which checksums need; every one with "
        "AVX2 has it, so a virtual machine hides it: show it the host's");
  }
#endif
  return absl::OkStatus();
}

}  // namespace paramo
