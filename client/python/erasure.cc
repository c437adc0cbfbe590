// Erasures. The dictionary holds the fields of the class in paramo/erasure.py.
#include "paramo/erasure.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <algorithm>
#include <chrono>
#include <map>
#include <memory>
#include <string_view>
#include <utility>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "client/snapshot/erasure_follower.h"

namespace paramo::python {
namespace {

// `keys` has the bytes of an array of uint64, and `values` need a `column`.
pybind11::dict EraseFromTable(ClusterHandle& handle, const std::string& table,
                              std::string_view keys, const std::string& column,
                              const std::vector<std::string>& values,
                              bool dropped,
                              const std::vector<std::string>& stores,
                              const std::vector<std::string>& forget_stores,
                              bool no_other_stores, int64_t wait_ms) {
  using pybind11::arg;
  std::vector<uint64_t> numbers(keys.size() / sizeof(uint64_t));
  std::ranges::copy(keys.substr(0, numbers.size() * sizeof(uint64_t)),
                    reinterpret_cast<char*>(numbers.data()));
  const EraseOptions options = {.dropped = dropped,
                                .stores = stores,
                                .forget_stores = forget_stores,
                                .no_other_stores = no_other_stores,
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
                        arg("warnings") = done.warnings,
                        arg("is_repeat") = done.is_repeat);
}

std::unique_ptr<client::ErasureFollower> OpenErasureFollower(
    ClusterHandle& handle, const std::string& snapshot, const std::string& url,
    const std::map<std::string, std::string>& tables) {
  const auto use = handle.Open();
  std::unique_ptr<client::ErasureFollower> follower;
  Block([&] {
    auto opened = client::ErasureFollower::Open(**use, snapshot, url, tables);
    if (!opened.ok()) return opened.status();
    follower = std::move(*opened);
    return Status();
  });
  return follower;
}

// `handle` must be the follower's cluster, which stays open meanwhile.
std::vector<std::string> SweepErasedRows(client::ErasureFollower& follower,
                                         ClusterHandle& handle) {
  const auto use = handle.Open();
  std::vector<std::string> problems;
  Block([&] {
    const auto swept = follower.Sweep();
    if (swept.ok()) problems = *swept;
    return swept.status();
  });
  return problems;
}

}  // namespace

void BindErasure(pybind11::module_& module) {
  module.def("erase", &EraseFromTable);
  pybind11::class_<client::ErasureFollower>(module, "ErasureFollower")
      .def(pybind11::init(&OpenErasureFollower))
      .def("sweep", &SweepErasedRows);
}

}  // namespace paramo::python
