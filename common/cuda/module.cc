#include "common/cuda/module.h"

#include <dlfcn.h>
#include <link.h>

#include <filesystem>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

// The directory of the executable or shared library that contains this code.
std::filesystem::path BinaryDirectory() {
  Dl_info info;
  link_map* map = nullptr;
  dladdr1(reinterpret_cast<void*>(&BinaryDirectory), &info,
          reinterpret_cast<void**>(&map), RTLD_DL_LINKMAP);
  const bool is_library = map != nullptr && map->l_name[0] != '\0';
  std::error_code ignored;
  return std::filesystem::canonical(is_library ? map->l_name : "/proc/self/exe",
                                    ignored)
      .parent_path();
}

}  // namespace

absl::StatusOr<void*> FindModuleSymbol(const std::string& module,
                                       const char* symbol,
                                       const ModuleAdvice& advice) {
  const std::string file = absl::StrCat("lib", module, ".so");
  const std::filesystem::path beside = BinaryDirectory() / file;
  void* handle = dlopen(file.c_str(), RTLD_NOW);
  if (handle == nullptr) {
    const std::string error = dlerror();
    if (std::error_code ignored; !std::filesystem::exists(beside, ignored)) {
      return absl::FailedPreconditionError(absl::StrCat(
          error, "; build the target ", module, " with ", advice.build_option,
          ", and install it as ", beside.string(), " or in LD_LIBRARY_PATH"));
    }
    handle = dlopen(beside.c_str(), RTLD_NOW);
  }
  if (handle == nullptr) {
    return absl::FailedPreconditionError(absl::StrCat(
        "cannot load ", file, ": ", dlerror(), "; ", advice.get_libraries));
  }
  void* address = dlsym(handle, symbol);
  if (address != nullptr) return address;
  return absl::FailedPreconditionError(
      absl::StrCat("cannot load ", file, ": ", dlerror()));
}

bool HasCudaDriver() { return dlopen("libcuda.so.1", RTLD_LAZY) != nullptr; }

}  // namespace paramo
