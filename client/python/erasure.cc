// Erasures. The dictionary holds the fields of the class in paramo/erasure.py.
#include "paramo/erasure.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <algorithm>
#include <chrono>
#include <string_view>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/errors.h"
#include "client/python/handle.h"

namespace paramo::python {
namespace {

// `keys` has the bytes of an array of uint64, and `values` need a `column`.
pybind11::dict EraseFromTable(ClusterHandle& handle, const std::string& table,
                              std::string_view keys, const std::string& column,
                              const std::vector<std::string>& values,
                              bool dropped,
                              const std::vector<std::string>& stores,
                              const std::vector<std::string>& forget_stores,
                              int64_t wait_ms) {
  using pybind11::arg;
  std::vector<uint64_t> numbers(keys.size() / sizeof(uint64_t));
  std::ranges::copy(keys.substr(0, numbers.size() * sizeof(uint64_t)),
                    reinterpret_cast<char*>(numbers.data()));
  const EraseOptions options = {.dropped = dropped,
                                .stores = stores,
                                .forget_stores = forget_stores,
                                .wait = std::chrono::milliseconds(wait_ms),
                                .cancelled = SignalRaised};
  const auto use = handle.Open();
  ErasureResult done;
  Block([&] {
    Result<ErasureResult> result =
        column.empty() ? EraseKeys(**use, table, numbers, options)
                       : EraseValues(**use, table, column, values, options);
    if (result.ok()) done = *result;
    return result.status();
  });
  return pybind11::dict(arg("tables") = done.tables, arg("keys") = done.keys,
                        arg("found") = done.found, arg("stores") = done.stores,
                        arg("warnings") = done.warnings);
}

}  // namespace

void BindErasure(pybind11::module_& module) {
  module.def("erase", &EraseFromTable);
}

}  // namespace paramo::python
