// Memory of Python objects, borrowed for the time of a call: no copy is made
// here, and an object that would need one is refused.
#pragma once

#include <pybind11/pybind11.h>

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paramo/rows.h"

namespace paramo::python {

// Rows in blocks of equal size, as in a slice of a wider array. Strides are in
// floats. A matrix is one block.
struct StridedRows {
  bool is_matrix() const { return block_rows == 0; }
  const float* Row(size_t index) const {
    if (is_matrix()) return values.data() + index * stride;
    return values.data() + index / block_rows * block_stride +
           index % block_rows * stride;
  }

  std::span<const float> values;  // from the first element to the last
  size_t stride = 0;
  size_t block_rows = 0;  // 0 for a matrix
  size_t block_stride = 0;
};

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
  // As Floats, but copies an array that is strided or unaligned.
  std::span<const float> GatherFloats(pybind11::handle array);
  // From now on, those two methods copy each array that Python may write to.
  void CopyWritableFloats() { copies_writable_ = true; }
  // A float32 matrix whose rows are contiguous, from its first element to its
  // last. `stride` gets the floats from one row to the next.
  std::span<float> WritableMatrix(pybind11::handle array, size_t& stride);
  // `count` rows of `dim` floats in an array of any shape. Only an array with
  // three dimensions gives blocks. The array is copied if its strides need
  // that. Throws ValueError for another size.
  StridedRows Rows(pybind11::handle array, size_t count, size_t dim);
  std::span<RowCounters> Counters(pybind11::handle array);  // [n, 3] uint32

 private:
  const Py_buffer& Take(pybind11::handle array, int flags, const char* formats,
                        size_t item_bytes);

  std::vector<Py_buffer> views_;
  std::vector<std::vector<float>> copies_;
  bool copies_writable_ = false;
};

// Append the elements of an int64 or float32 array with any shape and strides.
// They throw TypeError for another type.
void AppendIntegers(pybind11::handle array, std::vector<uint64_t>& items);
void AppendIntegers(pybind11::handle array, std::vector<int64_t>& items);
void AppendFloats(pybind11::handle array, std::vector<float>& items);

struct AxisRange {
  int axis = 0;
  Py_ssize_t start = 0;
  Py_ssize_t width = 0;
};

// Appends only that range of the array, if there is one. Returns false if the
// range is not within the array.
bool AppendIntegers(pybind11::handle array, std::optional<AxisRange> range,
                    std::vector<uint64_t>& items);

// Takes an address as a Python integer, such as a tensor's `data_ptr()`.
template <typename T>
T* AddressOf(pybind11::handle number) {
  void* address = PyLong_AsVoidPtr(number.ptr());
  if (PyErr_Occurred() != nullptr) throw pybind11::error_already_set();
  return static_cast<T*>(address);
}

template <typename T>
pybind11::bytearray BytesOf(std::span<const T> items) {
  return {reinterpret_cast<const char*>(items.data()), items.size_bytes()};
}

}  // namespace paramo::python
