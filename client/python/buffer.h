// Memory of Python objects, borrowed for the time of a call: no copy is made
// here, and an object that would need one is refused.
#pragma once

#include <pybind11/pybind11.h>

#include <cstdint>
#include <span>
#include <vector>

#include "paramo/rows.h"

namespace paramo::python {

// Views of contiguous arrays. Keeps them alive and in place, so it has to live
// as long as anybody may touch their memory.
//
// Threads: one at a time; made and destroyed with the GIL held.
class Borrowed {
 public:
  Borrowed() = default;
  ~Borrowed();
  Borrowed(const Borrowed&) = delete;
  Borrowed& operator=(const Borrowed&) = delete;

  // Throws TypeError unless the object has a contiguous buffer of that type,
  // writable where a span of it may be written.
  std::span<const uint64_t> Keys(pybind11::handle array);
  std::span<const float> Floats(pybind11::handle array);
  std::span<float> WritableFloats(pybind11::handle array);
  // A float32 matrix whose rows are contiguous, from its first element to its
  // last. `stride` gets the floats from one row to the next.
  std::span<float> WritableMatrix(pybind11::handle array, size_t& stride);
  // The same for `count` rows of `dim` floats in an array of any shape. It is
  // copied if its strides need that. Throws ValueError for another size.
  std::span<const float> Rows(pybind11::handle array, size_t count, size_t dim,
                              size_t& stride);
  std::span<RowCounters> Counters(pybind11::handle array);  // [n, 3] uint32

 private:
  const Py_buffer& Take(pybind11::handle array, int flags, const char* formats,
                        size_t item_bytes);

  std::vector<Py_buffer> views_;
  std::vector<std::vector<float>> copies_;
};

// Append the elements of an int64 or float32 array with any shape and strides.
// They throw TypeError for another type.
void AppendIntegers(pybind11::handle array, std::vector<uint64_t>& items);
void AppendIntegers(pybind11::handle array, std::vector<int64_t>& items);
void AppendFloats(pybind11::handle array, std::vector<float>& items);

template <typename T>
pybind11::bytearray BytesOf(std::span<const T> items) {
  return {reinterpret_cast<const char*>(items.data()), items.size_bytes()};
}

}  // namespace paramo::python
