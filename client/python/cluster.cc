// Connecting, and the catalogue of tables.
#include "paramo/cluster.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <string>
#include <utility>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/callbacks.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "client/python/wait.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

using Milliseconds = std::chrono::milliseconds;
using Handle = std::shared_ptr<ClusterHandle>;

// Reads `spec[name]` into `out` if it is there.
template <typename T>
void Take(const py::dict& spec, const char* name, T& out) {
  if (spec.contains(name)) out = spec[name].cast<T>();
}

template <typename Enum>
void TakeEnum(const py::dict& spec, const char* name, Enum& out) {
  int number = static_cast<int>(out);
  Take(spec, name, number);
  out = static_cast<Enum>(number);
}

// The keys are the fields of TableSpec, those of its parts with an underscore.
TableSpec SpecOf(const py::dict& in) {
  TableSpec spec;
  Take(in, "name", spec.name);
  Take(in, "dim", spec.dim);
  Take(in, "shape", spec.shape);
  Take(in, "rule", spec.rule.name);
  Take(in, "rule_params", spec.rule.params);
  TakeEnum(in, "init", spec.initializer.kind);
  Take(in, "init_a", spec.initializer.a);
  Take(in, "init_fan_in", spec.initializer.fan_in);
  Take(in, "init_fan_out", spec.initializer.fan_out);
  Take(in, "init_mean", spec.initializer.mean);
  Take(in, "init_low", spec.initializer.low);
  Take(in, "init_high", spec.initializer.high);
  TakeEnum(in, "non_finite", spec.non_finite.policy);
  Take(in, "non_finite_clip", spec.non_finite.clip);
  TakeEnum(in, "schedule", spec.schedule.kind);
  Take(in, "warmup", spec.schedule.warmup);
  Take(in, "period", spec.schedule.period);
  Take(in, "decay", spec.schedule.decay);
  Take(in, "floor", spec.schedule.floor);
  Take(in, "seed", spec.seed);
  Take(in, "clip_value", spec.clipping.value);
  Take(in, "clip_norm", spec.clipping.norm);
  TakeEnum(in, "durability", spec.durability);
  Take(in, "memory_budget", spec.memory_budget);
  Take(in, "codec", spec.codec);
  Take(in, "storage", spec.storage);
  Take(in, "admit_after", spec.admit_after);
  Take(in, "expire_after", spec.expire_after_seconds);
  Take(in, "max_rows", spec.max_rows);
  return spec;
}

const char* NameOf(sdk::Durability durability) {
  if (durability == sdk::Durability::kSynced) return "synced";
  return durability == sdk::Durability::kReplicated ? "replicated" : "logged";
}

py::dict DictOf(const TableInfo& info) {
  const TableSpec& spec = info.spec;
  py::dict out;
  out["id"] = info.id;
  out["version"] = info.version;
  out["name"] = spec.name;
  out["dim"] = spec.dim;
  out["shape"] = spec.shape;
  out["rule"] = spec.rule.name;
  out["rule_params"] = spec.rule.params;
  out["seed"] = spec.seed;
  out["codec"] = spec.codec;
  out["storage"] = spec.storage;
  out["durability"] = NameOf(spec.durability);
  out["admit_after"] = std::max(spec.admit_after, 1u);
  out["expire_after"] = spec.expire_after_seconds;
  out["max_rows"] = spec.max_rows;
  out["memory_budget"] = spec.memory_budget;
  constexpr std::array kKinds = {"constant", "step", "cosine"};
  const auto& schedule = spec.schedule;
  out["schedule"] = py::make_tuple(
      kKinds.at(static_cast<size_t>(schedule.kind)), schedule.warmup,
      schedule.period, schedule.decay, schedule.floor);
  const auto& initializer = spec.initializer;
  out["initializer"] = py::make_tuple(
      static_cast<int>(initializer.kind), initializer.a, initializer.fan_in,
      initializer.fan_out, initializer.mean, initializer.low, initializer.high);
  py::dict slots;
  for (const Slot& slot : SlotsOf(spec)) slots[slot.name.c_str()] = slot.floats;
  out["slots"] = slots;
  return out;
}

py::dict DictOf(const ClusterStats& stats) {
  py::dict out;
  out["pushes"] = stats.pushes;
  out["pulls"] = stats.pulls;
  out["requests"] = stats.requests;
  out["retries"] = stats.retries;
  out["bytes_sent"] = stats.bytes_sent;
  out["bytes_received"] = stats.bytes_received;
  out["shm_bytes"] = stats.shm_bytes;
  out["shm_full"] = stats.shm_full;
  out["calls"] = stats.calls;
  out["push_sections"] = stats.push_sections;
  out["pull_sections"] = stats.pull_sections;
  out["keys_routed"] = stats.keys_routed;
  out["unread_push_failures"] = stats.unread_push_failures;
  out["parked_us"] = stats.parked.count();
  return out;
}

Handle Connect(std::string addresses, int64_t timeout_ms, int64_t deadline_ms,
               int threads, bool keep_memory, std::string tls_dir) {
  ConnectOptions options;
  options.addresses = std::move(addresses);
  options.timeout = Milliseconds(timeout_ms);
  options.deadline = Milliseconds(deadline_ms);
  options.threads = threads;
  options.keep_memory = keep_memory;
  options.callbacks_keep_arrays = true;
  options.tls_dir = std::move(tls_dir);
  return std::make_shared<ClusterHandle>(ValueOrRaise(
      AwaitBlocking([options] { return Cluster::Connect(options); })));
}

// Calls `method` of the cluster on a thread of its own.
template <typename Method>
auto Ask(const Handle& handle, Method method) {
  return AwaitBlocking([use = handle->Open(),
                        method = std::move(method)]() mutable {
    auto answer = method(**use);
    use.reset();  // who has the answer may drop the cluster, and then ends it
    return answer;
  });
}

Table CreateTable(const Handle& handle, const py::dict& spec) {
  return ValueOrRaise(Ask(handle, [spec = SpecOf(spec)](Cluster& cluster) {
    return cluster.CreateTable(spec);
  }));
}

std::vector<TableSpec> SpecsOf(const std::vector<py::dict>& in) {
  std::vector<TableSpec> specs;
  specs.reserve(in.size());
  for (const py::dict& one : in) specs.push_back(SpecOf(one));
  return specs;
}

// Returns each table, and whether this call made it.
py::list CreateTables(const Handle& handle, const std::vector<py::dict>& in) {
  py::list out;
  for (const CreatedTable& one :
       ValueOrRaise(Ask(handle, [specs = SpecsOf(in)](Cluster& cluster) {
         return cluster.CreateTables(specs);
       }))) {
    out.append(py::make_tuple(Table(one.table), one.created));
  }
  return out;
}

std::vector<Tensor> CreateTensors(const Handle& handle,
                                  const std::vector<py::dict>& in) {
  return ValueOrRaise(Ask(handle, [specs = SpecsOf(in)](Cluster& cluster) {
    return cluster.CreateTensors(specs);
  }));
}

Table OpenTable(const Handle& handle, const std::string& name) {
  return ValueOrRaise(Ask(
      handle, [name](Cluster& cluster) { return cluster.OpenTable(name); }));
}

Tensor OpenTensor(const Handle& handle, const std::string& name) {
  return ValueOrRaise(Ask(
      handle, [name](Cluster& cluster) { return cluster.OpenTensor(name); }));
}

// Returns the table as altered, which this client's state may not show yet.
Table AlterTable(const Handle& handle, const std::string& name,
                 const py::dict& limits) {
  TableChanges changes;
  Take(limits, "admit_after", changes.admit_after);
  Take(limits, "expire_after", changes.expire_after_seconds);
  Take(limits, "max_rows", changes.max_rows);
  Take(limits, "memory_budget", changes.memory_budget);
  return ValueOrRaise(
      Ask(handle, [name, changes](Cluster& cluster) -> Result<Table> {
        const Result<TableInfo> altered = cluster.AlterTable(name, changes);
        if (!altered.ok()) return altered.status();
        return cluster.OpenTable(name);
      }));
}

// Returns admit_after, expire_after and max_rows as this client last heard
// them, or None if the table has lost its name. Only that takes a request.
py::object RowLimits(const Handle& handle, const Table& table) {
  const auto use = handle->Open();
  const Result<Table> newest = (**use).OpenTable(table.info().spec.name);
  if (!newest.ok() || newest->info().id != table.info().id) return py::none();
  const TableSpec& spec = newest->info().spec;
  return py::make_tuple(std::max(spec.admit_after, 1U),
                        spec.expire_after_seconds, spec.max_rows);
}

void DropTable(const Handle& handle, const std::string& name) {
  RaiseUnlessOk(Ask(
      handle, [name](Cluster& cluster) { return cluster.DropTable(name); }));
}

void DropTables(const Handle& handle, const std::vector<std::string>& names) {
  RaiseUnlessOk(Ask(
      handle, [names](Cluster& cluster) { return cluster.DropTables(names); }));
}

py::list ListTables(const Handle& handle) {
  py::list out;
  for (const TableInfo& info : ValueOrRaise(Ask(
           handle, [](Cluster& cluster) { return cluster.ListTables(); }))) {
    out.append(DictOf(info));
  }
  return out;
}

template <typename T>
py::bytearray BytesOf(const std::vector<T>& items) {
  return {reinterpret_cast<const char*>(items.data()),
          items.size() * sizeof(T)};
}

// Returns a function that yields the arrays of the next batch, or None.
py::cpp_function Scan(const Handle& handle, const Table& table, bool with_slots,
                      size_t batch_rows, int64_t deadline_ms) {
  // Shared with a call that goes on after Ctrl-C.
  auto scanner = std::make_shared<RowScanner>(
      table.Scan({with_slots, batch_rows, Milliseconds(deadline_ms)}));
  auto batch = std::make_shared<RowBatch>();
  return [handle, scanner, batch]() -> py::object {
    const auto next = [scanner, batch](Cluster&) {
      return scanner->Next(*batch);
    };
    if (!ValueOrRaise(Ask(handle, next))) return py::none();
    return py::make_tuple(BytesOf(batch->keys), BytesOf(batch->values),
                          BytesOf(batch->slots), BytesOf(batch->counters));
  };
}

// Returns a function that yields the keys of the next batch, or None.
py::cpp_function ScanKeys(const Handle& handle, const Table& table) {
  // Shared with a call that goes on after Ctrl-C.
  auto scanner = std::make_shared<RowScanner>(table.Scan());
  auto keys = std::make_shared<std::vector<uint64_t>>();
  return [handle, scanner, keys]() -> py::object {
    const auto next = [scanner, keys](Cluster&) {
      return scanner->NextKeys(*keys);
    };
    if (!ValueOrRaise(Ask(handle, next))) return py::none();
    return BytesOf(*keys);
  };
}

// Returns the number of columns, the keys and the scores.
py::tuple TopK(const Handle& handle, const Table& table, py::handle queries,
               size_t k, bool cosine, int64_t deadline_ms, py::handle allow,
               py::handle exclude) {
  // The search owns what it uses, because it outlives this call after Ctrl-C.
  // It then stops at its next page, since `waiting` has expired.
  const auto waiting = std::make_shared<bool>();
  TopKOptions options = {.metric = cosine ? TopKOptions::Metric::kCosine
                                          : TopKOptions::Metric::kDot,
                         .deadline = Milliseconds(deadline_ms),
                         .cancelled = [caller = std::weak_ptr(waiting)] {
                           return caller.expired();
                         }};
  const auto copy_keys = [](py::handle array) {
    Borrowed borrowed;
    const std::span<const uint64_t> keys = borrowed.Keys(array);
    return std::vector(keys.begin(), keys.end());
  };
  if (!allow.is_none()) options.allow = copy_keys(allow);
  if (py::isinstance<py::list>(exclude)) {
    for (const py::handle array : exclude) {
      options.exclude_each.push_back(copy_keys(array));
    }
  } else if (!exclude.is_none()) {
    options.exclude = copy_keys(exclude);
  }
  Borrowed borrowed;
  const std::span<const float> floats = borrowed.Floats(queries);
  const TopKRows best = ValueOrRaise(
      Ask(handle,
          [table, k, options, copy = std::vector(floats.begin(), floats.end())](
              Cluster&) { return table.TopK(copy, k, options); }));
  return py::make_tuple(best.columns, BytesOf(best.keys), BytesOf(best.scores));
}

std::vector<uint64_t> KeyPerShard(const Handle& handle, const Table& table) {
  const auto use = handle->Open();
  return table.KeyPerShard();
}

void Flush(const Handle& handle, int64_t deadline_ms) {
  const auto until =
      std::chrono::steady_clock::now() + Milliseconds(deadline_ms);
  RaiseUnlessOk(Ask(handle, [deadline_ms](Cluster& cluster) {
    return cluster.Flush(Milliseconds(deadline_ms));
  }));
  // An answer has come when its future has it.
  const auto left = std::chrono::duration_cast<Milliseconds>(
      until - std::chrono::steady_clock::now());
  if (!WaitForCallbacks(left)) {
    Raise(Status(Code::kDeadlineExceeded,
                 "flush: the callbacks of futures are not over",
                 "they run one after another: let them do little"));
  }
}

}  // namespace

void BindCluster(py::module_& module) {
  module.def("connect", &Connect);
  module.def("wait_for_callbacks", [] {
    while (!WaitForCallbacks(std::chrono::hours(1))) continue;
  });
  py::class_<Table>(module, "Table")
      .def_property_readonly(
          "info", [](const Table& table) { return DictOf(table.info()); });
  py::class_<Tensor>(module, "Tensor")
      .def_property_readonly(
          "info", [](const Tensor& tensor) { return DictOf(tensor.info()); });
  py::class_<ClusterHandle, Handle>(module, "Cluster")
      .def("create_table", &CreateTable)
      .def("create_tables", &CreateTables)
      .def("create_tensors", &CreateTensors)
      .def("open_table", &OpenTable)
      .def("open_tensor", &OpenTensor)
      .def("alter_table", &AlterTable)
      .def("row_limits", &RowLimits)
      .def("drop_table", &DropTable)
      .def("drop_tables", &DropTables)
      .def("describe_losses",
           [](const Handle& handle, const std::vector<std::string>& tables) {
             return (*handle->Open())->DescribeLosses(tables);
           })
      .def("list_tables", &ListTables)
      .def("scan", &Scan)
      .def("scan_keys", &ScanKeys)
      .def("topk", &TopK)
      .def("key_per_shard", &KeyPerShard)
      .def("flush", &Flush)
      .def("close", &ClusterHandle::Close)
      .def_property_readonly("closed", &ClusterHandle::closed)
      .def_property_readonly("forked", &ClusterHandle::forked)
      .def_property_readonly(
          "id", [](const Handle& handle) { return (*handle->Open())->id(); })
      .def_property_readonly(
          "shards",
          [](const Handle& handle) { return (*handle->Open())->shard_count(); })
      .def_property_readonly(
          "name_prefix",
          [](const Handle& handle) { return (*handle->Open())->name_prefix(); })
      .def("parked_us", [](const Handle& handle) {
        return (*handle->Open())->stats().parked.count();
      })
      .def_property_readonly("stats", [](const Handle& handle) {
        return DictOf((*handle->Open())->stats());
      });
}

}  // namespace paramo::python
