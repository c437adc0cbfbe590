// The test for the instructions that the compiler uses throughout Paramo.
//
// cpu_guard.cc and cpu_probe.cc run it on processors that lack them. They are
// compiled for the oldest processors, and must not call an inline function of
// another header: the linker might keep a copy that was compiled for AVX2.
#pragma once

#if defined(__aarch64__)
#include <sys/auxv.h>
#endif

namespace paramo {

// Returns what is wrong with this processor, or null. It is static so that each
// file has a copy with its own instruction set.
static inline const char* FindInstructionSetProblem() {
#if defined(__x86_64__)
  __builtin_cpu_init();
  if (!__builtin_cpu_supports("avx2") || !__builtin_cpu_supports("fma")) {
    return "this processor lacks AVX2 or FMA; Paramo needs both, because "
           "replicas must compute bit-identical rows (a Haswell or Zen or "
           "later will do)";
  }
#elif defined(__aarch64__)
  constexpr auto kNeeded = HWCAP_CRC32 | HWCAP_PMULL;
  if ((getauxval(AT_HWCAP) & kNeeded) != kNeeded) {
    return "this processor lacks CRC32 or PMULL; Paramo needs both for its "
           "checksums (Graviton, Grace and Apple processors have them)";
  }
#endif
  return nullptr;
}

}  // namespace paramo
