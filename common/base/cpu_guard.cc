// Ends a program with a message if the processor cannot run it.
//
// A check in main or in a constructor is too late. The initializers of shared
// libraries run before both, and call the program's copies of inline functions,
// which were compiled for AVX2.
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "common/base/cpu_features.h"

namespace paramo {
namespace {

void ExitOnOldProcessor(int argc, char** argv, char** /*environment*/) {
  const char* problem = FindInstructionSetProblem();
  if (problem == nullptr) return;
  dprintf(STDERR_FILENO, "%s: %s\n", argc > 0 ? basename(argv[0]) : "paramo",
          problem);
  _exit(EXIT_FAILURE);
}

// The loader calls the functions of this section before any initializer.
[[gnu::used, gnu::section(".preinit_array")]] constexpr auto kGuard =
    &ExitOnOldProcessor;

}  // namespace
}  // namespace paramo
