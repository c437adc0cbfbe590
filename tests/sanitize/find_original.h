// Lets a hook call the library function that it replaces.
#pragma once

#include <dlfcn.h>

#include <cstdlib>
#include <cstring>

namespace paramo {

// Returns the next definition of the symbol that `replacement` defines. Every
// test program links the hooks, so this uses none of our libraries.
template <typename Function>
Function* FindOriginal(Function* replacement) {
  Dl_info info{};
  if (dladdr(reinterpret_cast<void*>(replacement), &info) == 0) std::abort();
  void* original = dlsym(RTLD_NEXT, info.dli_sname);
  if (original == nullptr) std::abort();
  return reinterpret_cast<Function*>(original);
}

// Likewise for a method that is not virtual, whose pointer starts with its
// address. `Function` takes the object as its first argument.
template <typename Function, typename Method>
Function* FindOriginalMethod(Method method) {
  Function* function = nullptr;
  std::memcpy(&function, &method, sizeof(function));
  return FindOriginal(function);
}

}  // namespace paramo
