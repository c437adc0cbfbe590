#include "client/python/buffer.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <memory>
#include <string>

namespace py = pybind11;

namespace paramo::python {
namespace {

template <typename T>
std::span<T> SpanOf(const Py_buffer& view) {
  return {static_cast<T*>(view.buf), static_cast<size_t>(view.len) / sizeof(T)};
}

void CheckType(const Py_buffer& view, const char* formats, size_t item_bytes) {
  const bool known = view.format != nullptr && std::strlen(view.format) == 1 &&
                     std::strchr(formats, view.format[0]) != nullptr;
  if (!known || static_cast<size_t>(view.itemsize) != item_bytes) {
    throw py::type_error(std::string("an array of type ") +
                         (view.format == nullptr ? "?" : view.format) +
                         "; expected " + formats);
  }
}

bool HasContiguousRows(const Py_buffer& view) {
  constexpr auto kItem = static_cast<Py_ssize_t>(sizeof(float));
  return view.ndim == 2 && (view.shape[1] < 2 || view.strides[1] == kItem) &&
         (view.shape[0] < 2 || (view.strides[0] >= kItem * view.shape[1] &&
                                view.strides[0] % kItem == 0));
}

std::span<float> MatrixOf(const Py_buffer& view, size_t& stride) {
  const auto rows = static_cast<size_t>(view.shape[0]);
  const auto columns = static_cast<size_t>(view.shape[1]);
  stride = rows > 1 ? view.strides[0] / sizeof(float) : columns;
  if (rows == 0) return {};
  return {static_cast<float*>(view.buf), (rows - 1) * stride + columns};
}

bool HasBlocksOfRows(const Py_buffer& view, size_t dim) {
  constexpr auto kItem = static_cast<Py_ssize_t>(sizeof(float));
  const auto ascends = [&view](int axis) {
    return view.strides[axis] >= 0 && view.strides[axis] % kItem == 0;
  };
  return view.ndim == 3 && view.len > 0 &&
         static_cast<size_t>(view.shape[2]) == dim &&
         view.strides[2] == kItem && ascends(0) && ascends(1);
}

StridedRows BlocksOf(const Py_buffer& view) {
  StridedRows rows;
  rows.stride = view.strides[1] / sizeof(float);
  rows.block_rows = view.shape[1];
  rows.block_stride = view.strides[0] / sizeof(float);
  const size_t last = (view.shape[0] - 1) * rows.block_stride +
                      (rows.block_rows - 1) * rows.stride;
  rows.values = {static_cast<const float*>(view.buf), last + view.shape[2]};
  return rows;
}

// Copies the part of `view` at `from` with the dimensions from `axis` on.
template <typename T>
T* CopyStrided(const Py_buffer& view, int axis, const char* from, T* to) {
  const Py_ssize_t count = view.shape[axis];
  const Py_ssize_t step = view.strides[axis];
  if (axis + 1 < view.ndim) {
    for (Py_ssize_t i = 0; i < count; ++i) {
      to = CopyStrided(view, axis + 1, from + i * step, to);
    }
    return to;
  }
  for (Py_ssize_t i = 0; i < count; ++i) {
    std::memcpy(to + i, from + i * step, sizeof(T));
  }
  return to + count;
}

template <typename T>
bool IsPlainArray(const Py_buffer& view) {
  return PyBuffer_IsContiguous(&view, 'C') != 0 &&
         reinterpret_cast<uintptr_t>(view.buf) % alignof(T) == 0;
}

template <typename T>
void AppendElements(const Py_buffer& view, std::vector<T>& items) {
  if (view.len == 0) return;
  if (IsPlainArray<T>(view)) return items.append_range(SpanOf<const T>(view));
  const size_t before = items.size();
  items.resize(before + view.len / sizeof(T));
  if (view.ndim == 0) {
    std::memcpy(&items[before], view.buf, sizeof(T));
  } else {
    CopyStrided(view, 0, static_cast<const char*>(view.buf), &items[before]);
  }
}

template <typename T>
bool AppendArray(py::handle array, const char* formats, std::vector<T>& items,
                 std::optional<AxisRange> range = std::nullopt) {
  Py_buffer view;
  if (PyObject_GetBuffer(array.ptr(), &view, PyBUF_RECORDS_RO) != 0) {
    throw py::error_already_set();
  }
  const std::unique_ptr<Py_buffer, void (*)(Py_buffer*)> held(&view,
                                                              PyBuffer_Release);
  Py_buffer part = view;
  // NumPy puts "=" before the type of an unaligned array.
  if (view.format != nullptr && view.format[0] == '=') ++part.format;
  CheckType(part, formats, sizeof(T));
  std::array<Py_ssize_t, PyBUF_MAX_NDIM> shape;
  if (range.has_value()) {
    const auto [axis, start, width] = *range;
    if (axis >= view.ndim || start + width > view.shape[axis]) return false;
    if (view.len == 0) return true;
    std::copy_n(view.shape, view.ndim, shape.begin());
    shape[axis] = width;
    part.shape = shape.data();
    part.len = view.len / view.shape[axis] * width;
    part.buf = static_cast<char*>(view.buf) + start * view.strides[axis];
  }
  AppendElements(part, items);
  return true;
}

}  // namespace

void AppendIntegers(py::handle array, std::vector<uint64_t>& items) {
  AppendArray(array, "lq", items);
}

void AppendIntegers(py::handle array, std::vector<int64_t>& items) {
  AppendArray(array, "lq", items);
}

bool AppendIntegers(py::handle array, std::optional<AxisRange> range,
                    std::vector<uint64_t>& items) {
  return AppendArray(array, "lq", items, range);
}

void AppendFloats(py::handle array, std::vector<float>& items) {
  AppendArray(array, "f", items);
}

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
  if (formats != nullptr) CheckType(view, formats, item_bytes);
  return views_.back();
}

std::span<const uint64_t> Borrowed::Keys(py::handle array) {
  return SpanOf<const uint64_t>(Take(array, 0, "LQ", sizeof(uint64_t)));
}

std::span<const float> Borrowed::Floats(py::handle array) {
  const Py_buffer& view = Take(array, 0, "f", sizeof(float));
  const std::span<const float> floats = SpanOf<const float>(view);
  if (!copies_writable_ || view.readonly != 0) return floats;
  return copies_.emplace_back(floats.begin(), floats.end());
}

std::span<const float> Borrowed::GatherFloats(py::handle array) {
  const Py_buffer& view = Take(array, PyBUF_STRIDES, /*formats=*/nullptr, 0);
  if (IsPlainArray<float>(view) && (!copies_writable_ || view.readonly != 0)) {
    CheckType(view, "f", sizeof(float));
    return SpanOf<const float>(view);
  }
  AppendFloats(array, copies_.emplace_back());
  return copies_.back();
}

std::span<float> Borrowed::WritableFloats(py::handle array) {
  return SpanOf<float>(Take(array, PyBUF_WRITABLE, "f", sizeof(float)));
}

std::span<float> Borrowed::WritableMatrix(py::handle array, size_t& stride) {
  const Py_buffer& view =
      Take(array, PyBUF_STRIDES | PyBUF_WRITABLE, "f", sizeof(float));
  if (!HasContiguousRows(view)) {
    throw py::type_error("expected a matrix with contiguous rows");
  }
  return MatrixOf(view, stride);
}

StridedRows Borrowed::Rows(py::handle array, size_t count, size_t dim) {
  const Py_buffer& view = Take(array, PyBUF_STRIDES, /*formats=*/nullptr, 0);
  if (static_cast<size_t>(view.len) != count * dim * sizeof(float)) {
    throw py::value_error("an array has the wrong size");
  }
  if (view.format != nullptr && std::strcmp(view.format, "f") == 0) {
    if (HasContiguousRows(view) && static_cast<size_t>(view.shape[1]) == dim) {
      StridedRows rows;
      rows.values = MatrixOf(view, rows.stride);
      return rows;
    }
    if (PyBuffer_IsContiguous(&view, 'C') != 0) {
      return {.values = SpanOf<float>(view), .stride = dim};
    }
    if (HasBlocksOfRows(view, dim)) return BlocksOf(view);
  }
  AppendFloats(array, copies_.emplace_back());
  return {.values = copies_.back(), .stride = dim};
}

std::span<RowCounters> Borrowed::Counters(py::handle array) {
  return SpanOf<RowCounters>(
      Take(array, PyBUF_WRITABLE, "I", sizeof(uint32_t)));
}

}  // namespace paramo::python
