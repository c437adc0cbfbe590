// The client of serving replicas, for paramo/serving.py.
#include "paramo/serving.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>
#include <unistd.h>

#include <memory>
#include <optional>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/gil.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// The version, the deadline in milliseconds, and the snapshot id.
using ServingCall = std::tuple<uint64_t, int64_t, uint64_t>;

// Runs `call` without the GIL. Raises the error of a signal handler.
template <typename Call>
auto CallServing(const ServingCall& settings, Call call) {
  auto result = [&] {
    const GilReleased released;
    const auto [version, deadline, snapshot_id] = settings;
    return call(ServingCallOptions{version, std::chrono::milliseconds(deadline),
                                   &SignalRaised, snapshot_id});
  }();
  if (PyErr_Occurred() != nullptr) throw py::error_already_set();
  return result;
}

template <typename T>
py::bytearray ServedBytes(const std::vector<T>& values) {
  return {reinterpret_cast<const char*>(values.data()),
          values.size() * sizeof(T)};
}

// Lends the rows of a lookup to NumPy.
struct ServedFloats {
  std::vector<float> values;
};

// Returns a writable buffer. Copying a page is faster than wrapping it.
py::object TakeServedFloats(std::vector<float>& values) {
  if (values.size() * sizeof(float) <= 4096) return ServedBytes(values);
  return py::cast(ServedFloats{std::move(values)});
}

std::shared_ptr<Replicas> OpenReplicas(std::string addresses, std::string model,
                                       std::optional<std::string> tls_dir) {
  // A forked child must not close its parent's connections.
  return {new Replicas(ValueOrRaise(Replicas::Open(
              {std::move(addresses), std::move(model), std::move(tls_dir)}))),
          [owner = getpid()](const Replicas* replicas) {
            if (getpid() == owner) delete replicas;
          }};
}

py::tuple DescribeServed(const Replicas& replicas, const ServingCall& call) {
  const ServedVersion served = ValueOrRaise(CallServing(
      call, [&](const auto& options) { return replicas.Describe(options); }));
  py::dict tables;
  for (const auto& [name, table] : served.tables) {
    tables[py::str(name)] =
        py::make_tuple(table.dim, table.rows, table.shape, table.seed);
  }
  py::dict records;
  for (const auto& [name, record] : served.records) {
    records[py::str(name)] = py::make_tuple(record.version, record.size);
  }
  return py::make_tuple(served.version, served.model, served.manifest, tables,
                        records, served.snapshot_id);
}

py::tuple LookupServed(const Replicas& replicas, const ServingCall& call,
                       const py::dict& keys) {
  Borrowed borrowed;
  std::vector<ServedKeys> tables;
  tables.reserve(keys.size());
  for (const auto& [name, array] : keys) {
    tables.push_back({name.cast<std::string>(), borrowed.Keys(array)});
  }
  ServedLookup lookup =
      ValueOrRaise(CallServing(call, [&](const auto& options) {
        return replicas.Lookup(tables, options);
      }));
  py::list parts;
  for (ServedRows& rows : lookup.tables) {
    parts.append(py::make_tuple(rows.dim, TakeServedFloats(rows.values),
                                ServedBytes(rows.found)));
  }
  return py::make_tuple(lookup.version, parts);
}

py::bytes ReadServed(const Replicas& replicas, const ServingCall& call,
                     const std::string& name) {
  return ValueOrRaise(CallServing(call, [&](const auto& options) {
    return replicas.ReadRecord(name, options);
  }));
}

py::tuple SearchServed(const Replicas& replicas, const ServingCall& call,
                       const std::string& table, py::handle queries,
                       uint32_t dim, uint32_t k, bool cosine, py::handle allow,
                       py::handle exclude, bool approximate, uint32_t effort) {
  Borrowed borrowed;
  ServedSearch search = {.table = table,
                         .queries = borrowed.Floats(queries),
                         .dim = dim,
                         .k = k,
                         .approximate = approximate,
                         .effort = effort};
  if (cosine) search.metric = TopKOptions::Metric::kCosine;
  if (!allow.is_none()) search.allow = borrowed.Keys(allow);
  if (py::isinstance<py::list>(exclude)) {
    for (const py::handle array : exclude) {
      Borrowed one;
      const std::span<const uint64_t> keys = one.Keys(array);
      search.exclude_each.emplace_back(keys.begin(), keys.end());
    }
  } else if (!exclude.is_none()) {
    search.exclude = borrowed.Keys(exclude);
  }
  const TopKRows rows =
      ValueOrRaise(CallServing(call, [&](const auto& options) {
        return replicas.TopK(search, options);
      }));
  return py::make_tuple(rows.columns, ServedBytes(rows.keys),
                        ServedBytes(rows.scores), rows.version);
}

py::list FetchServingStatus(const Replicas& replicas, const ServingCall& call) {
  py::list result;
  for (const ServingStatus& one : CallServing(call, [&](const auto& options) {
         return replicas.FetchStatus(options);
       })) {
    py::dict fields;
    fields["address"] = one.address;
    fields["model"] = one.model;
    fields["alias"] = one.alias;
    fields["shard"] = one.shard;
    fields["shard_count"] = one.shard_count;
    fields["version"] = one.version;
    fields["wanted_version"] = one.wanted_version;
    fields["loaded"] = one.loaded;
    fields["problem"] = one.problem;
    fields["memory_bytes"] = one.memory_bytes;
    fields["disk_bytes"] = one.disk_bytes;
    fields["rows_read"] = one.rows_read;
    result.append(fields);
  }
  return result;
}

}  // namespace

void BindServing(py::module_& module) {
  py::class_<ServedFloats>(module, "ServedFloats", py::buffer_protocol())
      .def_buffer([](ServedFloats& floats) {
        return py::buffer_info(
            reinterpret_cast<uint8_t*>(floats.values.data()),
            static_cast<py::ssize_t>(floats.values.size() * sizeof(float)));
      });
  py::class_<Replicas, std::shared_ptr<Replicas>>(module, "Replicas")
      .def(py::init(&OpenReplicas))
      .def("describe", &DescribeServed)
      .def("lookup", &LookupServed)
      .def("record", &ReadServed)
      .def("topk", &SearchServed)
      .def("status", &FetchServingStatus);
}

}  // namespace paramo::python
