// Loads the modules that link NVIDIA's libraries or Apache Arrow. Those are
// large and may be missing, so no executable links them directly.
#pragma once

#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "common/base/status.h"

namespace paramo {

// What errors tell the user to do.
struct ModuleAdvice {
  const char* build_option = "-DPARAMO_CUDA=ON";
  const char* get_libraries =
      "add the directories of NVIDIA's libraries to LD_LIBRARY_PATH";
};

// Returns the address of `symbol` in lib`module`.so. The module is searched for
// in the loader's path, then beside the calling binary, and is never unloaded.
// Errors: FAILED_PRECONDITION  the module or one of its libraries is missing
absl::StatusOr<void*> FindModuleSymbol(const std::string& module,
                                       const char* symbol,
                                       const ModuleAdvice& advice = {});

// The entry point of a module, which opens a T on GPU `ordinal`.
template <typename T>
using ModuleEntry = void(int ordinal, absl::StatusOr<std::unique_ptr<T>>* out);

template <typename T>
absl::StatusOr<std::unique_ptr<T>> OpenFromModule(const std::string& module,
                                                  const char* symbol,
                                                  int ordinal) {
  PARAMO_ASSIGN_OR_RETURN(void* entry, FindModuleSymbol(module, symbol));
  absl::StatusOr<std::unique_ptr<T>> opened;
  reinterpret_cast<ModuleEntry<T>*>(entry)(ordinal, &opened);
  return opened;
}

// Whether NVIDIA's driver library is installed. Loads no module.
bool HasCudaDriver();

}  // namespace paramo
