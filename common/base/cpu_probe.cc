// libparamo_cpu.so, which `import paramo` asks before it loads paramo._core.
// That module cannot raise the error itself, because loading it runs AVX2 code.
#include "common/base/cpu_features.h"

extern "C" const char* ParamoFindInstructionSetProblem() {
  return paramo::FindInstructionSetProblem();
}
