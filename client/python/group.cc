// Binds paramo::Group. paramo/group.py validates the arrays and serializes
// calls.
#include "paramo/group.h"

#include <pybind11/stl.h>
#include <unistd.h>

#include <atomic>
#include <cstdio>
#include <mutex>
#include <shared_mutex>
#include <tuple>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "paramo/compression.h"
#include "paramo/nccl.h"

namespace paramo::python {
namespace {

namespace py = pybind11;

// Address, element count and ElementType of an array that the caller keeps.
using RawArray = std::tuple<uintptr_t, size_t, uint8_t>;

Elements ElementsOf(const RawArray& array) {
  const auto& [address, count, type] = array;
  // NOLINTNEXTLINE(performance-no-int-to-ptr)
  return {reinterpret_cast<void*>(address), count, ElementType{type}};
}

bool IsSet(py::handle event) {
  if (event.is_none()) return false;
  const py::gil_scoped_acquire held;
  return PyErr_Occurred() != nullptr || event.attr("is_set")().cast<bool>();
}

class GroupHandle {
 public:
  // `cancel` is None, or a threading.Event that ends the wait to join.
  GroupHandle(ClusterHandle& cluster, GroupOptions options, py::handle cancel) {
    options.interrupted = [this, &cluster, cancel] {
      const bool joining = group_ == nullptr;
      return closing_ || (joining && (cluster.closed() || IsSet(cancel))) ||
             SignalRaised();
    };
    options.log = [](const std::string& line) {
      std::fprintf(stderr, "paramo: %s\n", line.c_str());
    };
    const auto use = cluster.Open();
    Block([&] {
      auto joined = Group::Join(**use, options);
      Status status = joined.status();
      if (status.ok()) group_ = *std::move(joined);
      return status;
    });
  }

  // A forked child has none of the threads, and must not close the links.
  ~GroupHandle() {
    if (getpid() == process_) return;
    std::ignore = nccl_.release();
    std::ignore = group_.release();
  }

  Group& group() { return *group_; }
  Collective& nccl() { return *nccl_; }  // after OpenNccl
  bool left() const { return group_ == nullptr; }
  void Interrupt() { closing_ = true; }

  void OpenNccl(int device, int64_t timeout_ms, bool synchronize) {
    Block([&] {
      auto connected =
          ConnectNccl(*group_, {device, std::chrono::milliseconds(timeout_ms),
                                [this] { return closing_ || SignalRaised(); },
                                synchronize});
      Status status = connected.status();
      if (status.ok()) nccl_ = *std::move(connected);
      return status;
    });
  }

  // May run beside any other call; Leave waits for it.
  void AwaitSnapshot(uint64_t step) {
    Group* const group = group_.get();
    if (group == nullptr) return;
    const std::shared_lock pausing(pause_);
    const py::gil_scoped_release released;
    group->AwaitSnapshot(step);
  }

  void Leave() {
    std::unique_ptr<Group> group = std::move(group_);
    const py::gil_scoped_release released;
    const std::unique_lock not_pausing(pause_);
    nccl_ = nullptr;
    group = nullptr;
  }

 private:
  const pid_t process_ = getpid();
  std::atomic<bool> closing_ = false;
  std::shared_mutex pause_;  // shared only while group_ is set, under the GIL
  std::unique_ptr<Group> group_;
  std::unique_ptr<Collective> nccl_;  // borrows group_
};

// `argument` is the ReduceOp, the root or the peer.
void RunCollective(Collective& collective, const std::string& name,
                   const RawArray& from, const RawArray& to,
                   uint32_t argument) {
  Block([&] {
    const Elements input = ElementsOf(from);
    const Elements output = ElementsOf(to);
    const auto op = static_cast<ReduceOp>(argument);
    if (name == "all_reduce") return collective.AllReduce(input, output, op);
    if (name == "reduce_scatter")
      return collective.ReduceScatter(input, output, op);
    if (name == "all_gather") return collective.AllGather(input, output);
    if (name == "broadcast") return collective.Broadcast(output, argument);
    if (name == "send") return collective.Send(input, argument);
    return collective.Receive(output, argument);
  });
}

std::unique_ptr<GroupHandle> JoinGroup(ClusterHandle& cluster,
                                       const py::dict& given) {
  GroupOptions options;
  const auto read = [&]<typename T>(const char* key, T& field) {
    field = given[key].template cast<T>();
  };
  read("name", options.name);
  read("size", options.size);
  read("min_size", options.min_size);
  read("max_size", options.max_size);
  read("rank", options.rank);
  read("listen", options.listen);
  read("advertise", options.advertise);
  read("insecure_listen", options.insecure_listen);
  read("signature", options.signature);
  read("step", options.step);
  read("joins_snapshots", options.joins_snapshots);
  read("takes_over", options.takes_over);
  read("resumes", options.resumes);
  options.lease = std::chrono::milliseconds(given["lease_ms"].cast<int64_t>());
  options.timeout =
      std::chrono::milliseconds(given["timeout_ms"].cast<int64_t>());
  return std::make_unique<GroupHandle>(cluster, std::move(options),
                                       given["cancel"]);
}

}  // namespace

void BindGroup(py::module_& module) {
  py::class_<GroupHandle>(module, "Group")
      .def(py::init(&JoinGroup))
      .def("run",
           [](GroupHandle& self, const std::string& name, const RawArray& from,
              const RawArray& to, uint32_t argument) {
             RunCollective(self.group(), name, from, to, argument);
           })
      .def("sum_compressed",
           [](GroupHandle& self, CompressedAllReduce& reducer, py::handle array,
              uint64_t step) {
             Borrowed memory;
             const std::span<float> values = memory.WritableFloats(array);
             Block([&] { return reducer.Sum(self.group(), values, step); });
           })
      .def("open_nccl", &GroupHandle::OpenNccl)
      .def("run_nccl",
           [](GroupHandle& self, const std::string& name, const RawArray& from,
              const RawArray& to, uint32_t argument) {
             RunCollective(self.nccl(), name, from, to, argument);
           })
      .def("reform",
           [](GroupHandle& self, uint64_t step) {
             Block([&] { return self.group().Reform(step); });
           })
      .def("describe",
           [](GroupHandle& self) {
             const Group& group = self.group();
             return std::tuple(group.rank(), group.size(), group.generation(),
                               group.step(), group.source());
           })
      .def("incarnation",
           [](GroupHandle& self) { return self.group().incarnation(); })
      .def("bytes_sent",
           [](GroupHandle& self) { return self.group().bytes_sent(); })
      .def("set_agreed",
           [](GroupHandle& self, bool agreed) {
             if (!self.left()) self.group().set_agreed(agreed);
           })
      .def("snapshot_pending",
           [](GroupHandle& self) {
             return !self.left() && self.group().snapshot_pending();
           })
      .def("await_snapshot", &GroupHandle::AwaitSnapshot)
      .def("abort",
           [](GroupHandle& self) {
             if (!self.left()) self.group().Abort();
           })
      .def("interrupt", &GroupHandle::Interrupt)
      .def("leave", &GroupHandle::Leave);
}

}  // namespace paramo::python
