// Record stores and mailboxes, for paramo/records.py.
#include "paramo/records.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/errors.h"
#include "client/python/gil.h"
#include "client/python/handle.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// A Records or a Mailbox that is used only while its cluster is open.
template <typename Store>
class StoreHandle {
 public:
  template <typename... Settings>
  StoreHandle(ClusterHandle& cluster, const std::string& table,
              Settings... settings)
      : cluster_(cluster.shared_from_this()),
        store_(**cluster.Open(), table, {.cancelled = &SignalRaised},
               settings...) {}

  // Runs `call` without the GIL. Raises the error of a signal handler.
  template <typename Call>
  auto Run(Call call) const {
    const auto use = cluster_->Open();
    auto result = [&] {
      const GilReleased released;
      return call(store_);
    }();
    if (PyErr_Occurred() != nullptr) throw py::error_already_set();
    return result;
  }

 private:
  std::shared_ptr<ClusterHandle> cluster_;
  Store store_;
};

using RecordsHandle = StoreHandle<Records>;
using MailboxHandle = StoreHandle<Mailbox>;

// Reads straight into bytes objects, so that a large value exists only once.
py::dict GetRecords(const RecordsHandle& handle,
                    const std::vector<std::string>& names) {
  std::map<std::string, py::object> values;
  const auto allocate = [&](const std::string& name, size_t size) {
    const py::gil_scoped_acquire held;
    values[name] = py::reinterpret_steal<py::object>(
        PyBytes_FromStringAndSize(nullptr, static_cast<Py_ssize_t>(size)));
    if (!values[name]) throw py::error_already_set();
    return PyBytes_AS_STRING(values[name].ptr());
  };
  py::dict found;
  for (const auto& [name, info] : ValueOrRaise(handle.Run(
           [&](const Records& r) { return r.GetInto(names, allocate); }))) {
    found[py::str(name)] = py::make_tuple(values[name], info.version);
  }
  return found;
}

py::dict ListRecords(const RecordsHandle& handle, const std::string& prefix) {
  py::dict found;
  for (const auto& [name, info] : ValueOrRaise(
           handle.Run([&](const Records& r) { return r.List(prefix); }))) {
    found[py::str(name)] = py::make_tuple(info.version, info.size);
  }
  return found;
}

std::optional<uint64_t> CommitRecords(
    const RecordsHandle& handle,
    const std::map<std::string, std::optional<py::bytes>>& values,
    const RecordVersions& expect) {
  RecordChanges changes;
  for (const auto& [name, value] : values) {
    auto& change = changes[name];
    if (value.has_value()) change = static_cast<std::string_view>(*value);
  }
  return ValueOrRaise(
      handle.Run([&](const Records& r) { return r.Commit(changes, expect); }));
}

bool StoreExists(const RecordsHandle& handle) {
  return ValueOrRaise(handle.Run([](const Records& r) { return r.Exists(); }));
}

void WriteSlot(const MailboxHandle& handle, uint64_t slot,
               const py::bytes& data) {
  const auto message = static_cast<std::string_view>(data);
  RaiseUnlessOk(
      handle.Run([&](const Mailbox& m) { return m.Write(slot, message); }));
}

py::dict ReadSlots(const MailboxHandle& handle,
                   const std::vector<uint64_t>& slots) {
  py::dict found;
  for (auto& [slot, message] : ValueOrRaise(
           handle.Run([&](const Mailbox& m) { return m.Read(slots); }))) {
    found[py::int_(slot)] = py::bytes(std::exchange(message, {}));
  }
  return found;
}

void DeleteSlot(const MailboxHandle& handle, uint64_t slot) {
  RaiseUnlessOk(handle.Run([&](const Mailbox& m) { return m.Delete(slot); }));
}

}  // namespace

void BindRecords(py::module_& module) {
  py::class_<RecordsHandle>(module, "Records")
      .def(py::init<ClusterHandle&, const std::string&>())
      .def("get", &GetRecords)
      .def("list", &ListRecords)
      .def("commit", &CommitRecords)
      .def("exists", &StoreExists);
  py::class_<MailboxHandle>(module, "Mailbox")
      .def(py::init<ClusterHandle&, const std::string&>())
      .def_static("synced",
                  [](ClusterHandle& cluster, const std::string& table) {
                    return MailboxHandle(cluster, table,
                                         sdk::Durability::kSynced);
                  })
      .def("write", &WriteSlot)
      .def("read", &ReadSlots)
      .def("delete", &DeleteSlot);
}

}  // namespace paramo::python
