// The type of device memory.
#pragma once

#include <cstddef>

namespace paramo {

// Points to an array of T on a device. It has no *, -> or [] and does not
// convert to a pointer, so host code that dereferences it does not compile.
template <typename T>
struct DevicePtr {
  // A failed allocation stays null.
  DevicePtr operator+(size_t count) const {
    return {address == nullptr ? nullptr : static_cast<T*>(address) + count};
  }

  void* address = nullptr;
};

using DeviceFloats = DevicePtr<float>;

}  // namespace paramo
