// Binds paramo/federated.h. paramo/federated.py serializes a site's calls.
#include "paramo/federated.h"

#include <pybind11/stl.h>
#include <unistd.h>

#include <tuple>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/gil.h"

namespace paramo::python {
namespace {

namespace py = pybind11;

// Name, addresses, TLS directory and timeout in milliseconds.
using FederationTarget =
    std::tuple<std::string, std::string, std::optional<std::string>, int64_t>;

FederationOptions FederationOptionsOf(const FederationTarget& target) {
  const auto& [name, addresses, tls_dir, timeout_ms] = target;
  return {name,         addresses,
          tls_dir,      std::chrono::milliseconds(timeout_ms),
          SignalRaised, nullptr};
}

// Runs `call` without the GIL, and raises what a signal handler raised.
template <typename Call>
auto Interruptibly(Call call) {
  auto result = [&] {
    const GilReleased released;
    return call();
  }();
  if (PyErr_Occurred() != nullptr) throw py::error_already_set();
  return result;
}

py::bytes ModelBytes(std::span<const float> model) {
  return {reinterpret_cast<const char*>(model.data()), model.size_bytes()};
}

py::tuple ReportTuple(const FederationReport& r) {
  py::list history;
  for (const FederatedRound& one : r.history) {
    py::dict metrics;
    for (const auto& [name, m] : one.metrics) {
      metrics[py::str(name)] =
          py::make_tuple(m.sites, m.mean, m.min, m.p10, m.p50, m.p90, m.max);
    }
    history.append(py::make_tuple(one.round, one.sampled, one.accepted,
                                  one.error, metrics));
  }
  return py::make_tuple(r.version, r.state, r.rounds, r.aborted, r.sites,
                        r.epsilon, r.rejected, history, r.warnings,
                        r.kept_rounds);
}

void BindFederation(py::module_& module) {
  py::class_<Federation>(module, "Federation")
      .def(py::init([](const FederationTarget& target) {
        return ValueOrRaise(Federation::Open(FederationOptionsOf(target)));
      }))
      // Its calls are cancelled once `limit_ms` have passed.
      .def(py::init([](const FederationTarget& target, int64_t limit_ms) {
        using Clock = std::chrono::steady_clock;
        const auto end = Clock::now() + std::chrono::milliseconds(limit_ms);
        FederationOptions options = FederationOptionsOf(target);
        options.interrupted = [end] {
          return SignalRaised() || Clock::now() >= end;
        };
        return ValueOrRaise(Federation::Open(options));
      }))
      .def("create",
           [](Federation& self, const std::string& settings,
              const std::string& layout, py::handle model,
              const std::vector<std::pair<int, uint64_t>>& parts,
              uint64_t extension, const std::string& description,
              const SiteSchedule& schedule) {
             FederationDetails details = {{}, schedule, extension, description};
             for (const auto& [kind, size] : parts) {
               details.parts.push_back(
                   {static_cast<FederatedPart::Kind>(kind), size});
             }
             Borrowed borrowed;
             const auto values = borrowed.Floats(model);
             RaiseUnlessOk(Interruptibly([&] {
               return self.Create(settings, layout, values, details);
             }));
           })
      .def("configure",
           [](Federation& self, const SiteSchedule& schedule) {
             RaiseUnlessOk(
                 Interruptibly([&] { return self.Configure(schedule); }));
           })
      .def("describe",
           [](Federation& self, uint64_t version) {
             return ReportTuple(ValueOrRaise(
                 Interruptibly([&] { return self.Describe(version); })));
           })
      .def("model",
           [](Federation& self, std::optional<uint64_t> round) {
             const FederatedModel model =
                 ValueOrRaise(Interruptibly([&] { return self.Fetch(round); }));
             return py::make_tuple(model.round, model.layout, model.description,
                                   ModelBytes(model.values));
           })
      .def("delete", [](Federation& self) {
        RaiseUnlessOk(Interruptibly([&] { return self.Delete(); }));
      });
}

struct SiteHandle {
  ~SiteHandle() { Leave(); }
  // A forked child has no heartbeat thread, and must not leave for its parent.
  void Leave() {
    if (getpid() != process) std::ignore = site.release();
    site = nullptr;
  }

  py::object accept;  // `site` borrows it, and so needs no GIL to end
  std::unique_ptr<Site> site;
  const pid_t process = getpid();
};

// An exception must not unwind through the SDK.
auto NoThrow(py::handle accept) {
  return [accept](const std::string& layout, const std::string& description) {
    return SleepIfExiting([&] {
      const PyGILState_STATE state = PyGILState_Ensure();
      std::string refusal = "checking the model failed";
      try {
        refusal = accept(layout, description).cast<std::string>();
      } catch (py::error_already_set& error) {
        error.restore();  // for Interruptibly
      } catch (const std::exception& error) {
        refusal = error.what();
      }
      PyGILState_Release(state);
      return refusal;
    });
  };
}

void BindSite(py::module_& module) {
  py::class_<SiteHandle>(module, "Site")
      .def(py::init([](const FederationTarget& target, const std::string& name,
                       const py::object& accept, double weight, bool secure,
                       std::optional<double> epsilon, double delta) {
        auto handle = std::make_unique<SiteHandle>();
        handle->accept = accept;
        handle->site = ValueOrRaise(Interruptibly([&] {
          return Site::Join(
              FederationOptionsOf(target),
              {name, "", weight, secure, epsilon, delta, NoThrow(accept)});
        }));
        return handle;
      }))
      .def("poll",
           [](SiteHandle& self, int64_t wait_ms) {
             const SiteTask task = ValueOrRaise(Interruptibly([&] {
               return self.site->Poll(std::chrono::milliseconds(wait_ms));
             }));
             return py::make_tuple(static_cast<int>(task.kind), task.round,
                                   ModelBytes(task.model), task.settings);
           })
      .def("submit",
           [](SiteHandle& self, py::handle update) {
             Borrowed borrowed;
             const auto values = borrowed.Floats(update);
             return ValueOrRaise(
                 Interruptibly([&] { return self.site->Submit(values); }));
           })
      .def("report",
           [](SiteHandle& self, const std::map<std::string, double>& metrics) {
             return ValueOrRaise(
                 Interruptibly([&] { return self.site->Report(metrics); }));
           })
      .def("leave", &SiteHandle::Leave, py::call_guard<GilReleased>());
}

}  // namespace

void BindFederated(py::module_& module) {
  BindFederation(module);
  BindSite(module);
}

}  // namespace paramo::python
