#include "client/python/table_call.h"

#include <algorithm>
#include <string>

#include "client/python/bind.h"
#include "client/python/buffer.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Gives every bag an end. Without offsets, all bags have the same size.
std::vector<int64_t> BagBounds(py::handle given, size_t ids, size_t bags) {
  std::vector<int64_t> offsets;
  offsets.reserve(bags + 1);
  if (given.is_none()) {
    for (size_t i = 0; i < bags; ++i) {
      offsets.push_back(static_cast<int64_t>(ids / bags * i));
    }
  } else {
    AppendIntegers(given, offsets);
  }
  if (offsets.empty()) return {0};
  bool descends = false;
  for (size_t i = 1; i < offsets.size(); ++i) {
    descends |= offsets[i] < offsets[i - 1];
  }
  if (descends || offsets.front() != 0 ||
      offsets.back() > static_cast<int64_t>(ids) || offsets.size() < bags ||
      offsets.size() > bags + 1) {
    throw py::value_error("the offsets do not ascend from 0");
  }
  offsets.resize(bags + 1, static_cast<int64_t>(ids));
  return offsets;
}

bool HasOneIdEach(std::span<const int64_t> offsets) {
  uint64_t differs = 0;
  for (size_t i = 0; i < offsets.size(); ++i) differs |= offsets[i] ^ i;
  return differs == 0;
}

Bags::Mode ModeOf(int mode) {
  if (mode < 0 || mode > static_cast<int>(Bags::Mode::kMax)) {
    throw py::value_error("unknown pooling mode");
  }
  return static_cast<Bags::Mode>(mode);
}

}  // namespace

uint64_t KeyOfInteger(py::handle number) {
  const uint64_t key = PyLong_AsUnsignedLongLongMask(number.ptr());
  if (PyErr_Occurred() != nullptr) throw py::error_already_set();
  return key;
}

TableCall::TableCall(py::handle read_table, uint64_t owner, int pooling_mode,
                     py::handle padding_key, size_t output_count,
                     py::handle given_ids, py::handle given_offsets,
                     py::handle given_weights, uint64_t key_count)
    : table(read_table.cast<const Table&>()),
      key(KeyOfTable(owner, read_table)),
      mode(ModeOf(pooling_mode)),
      is_weighted(!given_weights.is_none()),
      outputs(output_count) {
  if (!padding_key.is_none()) padding = KeyOfInteger(padding_key);
  AppendIntegers(given_ids, ids);
  if (is_weighted) AppendFloats(given_weights, weights);
  if (is_weighted && weights.size() != ids.size()) {
    throw py::value_error("there is not one weight for each id");
  }
  if (mode == Bags::Mode::kRows) {
    used = outputs = ids.size();
  } else {
    offsets = BagBounds(given_offsets, ids.size(), outputs);
    used = offsets.back();
    if (HasOneIdEach(offsets)) offsets = std::vector<int64_t>();
  }
  uint64_t highest = 0;
  for (const uint64_t id : ids) highest = std::max(highest, id);
  if (key_count > 0 && highest >= key_count) {
    throw py::index_error(std::to_string(static_cast<int64_t>(highest)));
  }
}

std::vector<std::shared_ptr<TableCall>> PulledCalls(const py::list& calls) {
  std::vector<std::shared_ptr<TableCall>> result;
  result.reserve(calls.size());
  for (const py::handle call : calls) {
    result.push_back(call.cast<std::shared_ptr<TableCall>>());
    if (result.back() == nullptr || result.back()->pulled == nullptr) {
      throw py::value_error("the rows of a call have not arrived");
    }
  }
  return result;
}

void BindTableCall(py::module_& module) {
  py::class_<TableCall, std::shared_ptr<TableCall>>(module, "TableCall")
      .def(py::init<py::handle, uint64_t, int, py::handle, size_t, py::handle,
                    py::handle, py::handle, uint64_t>())
      .def_readonly("used", &TableCall::used)
      .def("ids",
           [](const TableCall& call) { return BytesOf<uint64_t>(call.ids); });
}

}  // namespace paramo::python
