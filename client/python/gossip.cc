// Binds paramo::Gossip. paramo/gossip.py packs the arrays and serializes calls.
#include "paramo/gossip.h"

#include <pybind11/stl.h>

#include <atomic>
#include <cstdio>
#include <tuple>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/buffer.h"

namespace paramo::python {
namespace {

namespace py = pybind11;

GossipOptions ReadGossipOptions(const py::dict& given) {
  GossipOptions options;
  const auto read = [&]<typename T>(const char* key, T& field) {
    field = given[key].template cast<T>();
  };
  read("name", options.name);
  read("definition", options.definition);
  read("asynchronous", options.asynchronous);
  read("same_start", options.same_start);
  read("signature", options.signature);
  read("step", options.step);
  read("statistics", options.statistics);
  read("size", options.size);
  read("seeds", options.seeds);
  read("clip", options.clip);
  read("listen", options.listen);
  read("advertise", options.advertise);
  read("tls_dir", options.tls_dir);
  read("insecure_listen", options.insecure_listen);
  if (given["ring"].cast<bool>()) options.topology = GossipTopology::kRing;
  options.failure_timeout =
      std::chrono::milliseconds(given["failure_timeout_ms"].cast<int64_t>());
  options.timeout =
      std::chrono::milliseconds(given["timeout_ms"].cast<int64_t>());
  return options;
}

class GossipHandle {
 public:
  GossipHandle(const py::dict& given, size_t elements)
      : constants_(given["constants"].cast<py::buffer>().request(true)) {
    GossipOptions options = ReadGossipOptions(given);
    options.constants = {static_cast<std::byte*>(constants_.ptr),
                         static_cast<size_t>(constants_.size)};
    options.interrupted = [this] { return closing_ || SignalRaised(); };
    options.log = [](const std::string& line) {
      std::fprintf(stderr, "paramo: %s\n", line.c_str());
    };
    gossip_ = ValueOrRaise(Gossip::Listen(std::move(options), elements));
  }

  // A forked child does not have the thread, and must not close the links.
  ~GossipHandle() {
    if (getpid() != process_) std::ignore = gossip_.release();
  }

  template <Status (Gossip::*kCall)(std::span<float>)>
  void Run(py::handle array) {
    Borrowed borrowed;
    const std::span<float> model = borrowed.WritableFloats(array);
    Block([&] { return (*gossip_.*kCall)(model); });
  }

  auto Describe() {
    if (gossip_ != nullptr && getpid() == process_) state_ = gossip_->state();
    return std::tuple(state_.peers, state_.unreachable, state_.rank,
                      state_.step, state_.clipped, state_.rejected,
                      state_.bytes_sent);
  }

  void Interrupt() { closing_ = true; }

  void Leave() {
    Describe();
    std::unique_ptr<Gossip> gossip = std::move(gossip_);
    const py::gil_scoped_release released;
    gossip = nullptr;
  }

 private:
  const pid_t process_ = getpid();
  const py::buffer_info constants_;  // contiguous bytes
  std::atomic<bool> closing_ = false;
  std::unique_ptr<Gossip> gossip_;
  GossipState state_;  // remains readable after Leave
};

}  // namespace

void BindGossip(py::module_& module) {
  py::class_<GossipHandle>(module, "Gossip")
      .def(py::init<const py::dict&, size_t>())
      .def("join", &GossipHandle::Run<&Gossip::Join>)
      .def("mix", &GossipHandle::Run<&Gossip::Mix>)
      .def("finish", &GossipHandle::Run<&Gossip::Finish>)
      .def("describe", &GossipHandle::Describe)
      .def("interrupt", &GossipHandle::Interrupt)
      .def("leave", &GossipHandle::Leave);
}

}  // namespace paramo::python
