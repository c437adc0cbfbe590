#include "client/python/buffer.h"

#include <cstring>
#include <string>

namespace py = pybind11;

namespace paramo::python {
namespace {

template <typename T>
std::span<T> SpanOf(const Py_buffer& view) {
  return {static_cast<T*>(view.buf), static_cast<size_t>(view.len) / sizeof(T)};
}

}  // namespace

Borrowed::~Borrowed() {
  for (Py_buffer& view : views_) PyBuffer_Release(&view);
}

const Py_buffer& Borrowed::Take(py::handle array, int flags,
                                const char* formats, size_t item_bytes) {
  Py_buffer view;
  if (PyObject_GetBuffer(
          array.ptr(), &view,
          ((flags & PyBUF_STRIDES) != 0 ? 0 : PyBUF_C_CONTIGUOUS) |
              PyBUF_FORMAT | flags) != 0) {
    throw py::error_already_set();
  }
  views_.push_back(view);
  const bool known = view.format != nullptr && std::strlen(view.format) == 1 &&
                     std::strchr(formats, view.format[0]) != nullptr;
  if (!known || static_cast<size_t>(view.itemsize) != item_bytes) {
    throw py::type_error(std::string("an array of type ") +
                         (view.format == nullptr ? "?" : view.format) +
                         "; expected " + formats);
  }
  return views_.back();
}

std::span<const uint64_t> Borrowed::Keys(py::handle array) {
  return SpanOf<const uint64_t>(Take(array, 0, "LQ", sizeof(uint64_t)));
}

std::span<const float> Borrowed::Floats(py::handle array) {
  return SpanOf<const float>(Take(array, 0, "f", sizeof(float)));
}

std::span<float> Borrowed::WritableFloats(py::handle array) {
  return SpanOf<float>(Take(array, PyBUF_WRITABLE, "f", sizeof(float)));
}

std::span<const int64_t> Borrowed::Integers(py::handle array) {
  return SpanOf<const int64_t>(Take(array, 0, "lq", sizeof(int64_t)));
}

std::span<const float> Borrowed::Matrix(py::handle array, size_t& stride) {
  constexpr auto kItem = static_cast<Py_ssize_t>(sizeof(float));
  const Py_buffer& view = Take(array, PyBUF_STRIDES, "f", sizeof(float));
  if (view.ndim != 2) throw py::type_error("expected a matrix");
  const auto rows = static_cast<size_t>(view.shape[0]);
  const auto columns = static_cast<size_t>(view.shape[1]);
  stride = columns;
  if (rows == 0) return {};
  if ((columns > 1 && view.strides[1] != kItem) ||
      (rows > 1 && (view.strides[0] < kItem || view.strides[0] % kItem != 0))) {
    throw py::type_error("expected a matrix with contiguous rows");
  }
  if (rows > 1) stride = static_cast<size_t>(view.strides[0] / kItem);
  return {static_cast<const float*>(view.buf), (rows - 1) * stride + columns};
}

std::span<float> Borrowed::WritableMatrix(py::handle array, size_t& stride) {
  const size_t floats = Matrix(array, stride).size();
  if (views_.back().readonly != 0) throw py::type_error("a read-only matrix");
  return {static_cast<float*>(views_.back().buf), floats};
}

std::span<RowCounters> Borrowed::Counters(py::handle array) {
  return SpanOf<RowCounters>(
      Take(array, PyBUF_WRITABLE, "I", sizeof(uint32_t)));
}

}  // namespace paramo::python
