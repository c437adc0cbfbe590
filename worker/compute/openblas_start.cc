// Corrects two choices that OpenBLAS makes while it loads. Only its environment
// variables change them, and a setenv before the C library's initializer is
// lost, so the program executes itself again with the variable set.
//
// This code may run before the processor check, so the rules of
// common/base/cpu_features.h apply.
#include <cblas.h>
#include <sys/auxv.h>
#include <sys/resource.h>
#include <unistd.h>

#include <cstdlib>
#include <cstring>

namespace paramo {
namespace {

// Executes the program with `setting`, a NAME=value, first in its environment,
// where getenv finds it. Returns if the setting is there already, or on
// failure.
void RestartWith(const char* setting, char** argv, char** environment) {
  size_t count = 0;
  for (; environment[count] != nullptr; ++count) {
    if (std::strcmp(environment[count], setting) == 0) return;
  }
  auto** extended = static_cast<char**>(std::calloc(count + 2, sizeof(char*)));
  if (extended == nullptr) return;
  extended[0] = const_cast<char*>(setting);
  std::memcpy(extended + 1, environment, count * sizeof(char*));
  // Executing /proc/self/exe would rename the process to "exe".
  // NOLINTNEXTLINE(performance-no-int-to-ptr)
  execve(reinterpret_cast<const char*>(getauxval(AT_EXECFN)), argv, extended);
  std::free(extended);
}

bool IsLimited(int resource) {
  rlimit limit = {};
  return getrlimit(resource, &limit) == 0 && limit.rlim_cur != RLIM_INFINITY;
}

// OpenBLAS starts a thread for each processor, and each maps 128 MiB. The
// worker never uses these threads, but 64 of them exhaust a `ulimit -v` of 8
// GB.
void PreventIdleThreads(int /*argc*/, char** argv, char** environment) {
  if (IsLimited(RLIMIT_AS) || IsLimited(RLIMIT_DATA)) {
    RestartWith("OPENBLAS_NUM_THREADS=1", argv, environment);
  }
}

// OpenBLAS before 0.3.25 takes some recent Intel processors for a Pentium 4,
// whose kernels are four times slower. Every x86 processor that passes the
// processor check can run the kernels for Haswell.
void ReplaceSlowKernels(int /*argc*/, char** argv, char** environment) {
  if (std::strcmp(openblas_get_corename(), "Prescott") == 0 &&
      std::getenv("OPENBLAS_CORETYPE") == nullptr) {
    RestartWith("OPENBLAS_CORETYPE=Haswell", argv, environment);
  }
}

// The loader calls one before the initializers of shared libraries, and the
// other after them.
[[gnu::used, gnu::section(".preinit_array")]] constexpr auto kBeforeLoading =
    &PreventIdleThreads;
[[gnu::used, gnu::section(".init_array")]] constexpr auto kAfterLoading =
    &ReplaceSlowKernels;

}  // namespace
}  // namespace paramo
