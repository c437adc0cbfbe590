#include "client/python/handle.h"

#include <pybind11/pybind11.h>
#include <unistd.h>

#include <chrono>
#include <optional>
#include <string>
#include <utility>

#include "client/python/callbacks.h"
#include "client/python/errors.h"
#include "client/python/wait.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

[[noreturn]] void RaiseClosed(const char* what) {
  Raise(Status(Code::kFailedPrecondition, std::string(what) + " is closed",
               "keep the `with` block, or the object that paramo.connect() "
               "returned, open for as long as its tables are used"));
}

}  // namespace

ClusterHandle::ClusterHandle(std::unique_ptr<Cluster> cluster)
    : cluster_(std::move(cluster)), process_(getpid()) {}

ClusterHandle::~ClusterHandle() {
  if (forked()) {
    new std::shared_ptr<Cluster>(std::move(cluster_));
    new std::unique_ptr<Threads>(std::move(threads_));
  } else if (cluster_ != nullptr) {
    // The last owner may be a thread that finishes a call nobody waits for any
    // more: it has no GIL to release.
    std::optional<py::gil_scoped_release> released;
    if (PyGILState_Check() != 0) released.emplace();
    cluster_.reset();
  }
}

bool ClusterHandle::forked() const { return getpid() != process_; }

bool ClusterHandle::closed() {
  if (forked()) return true;
  std::lock_guard<std::mutex> lock(mu_);
  return closed_;
}

std::shared_ptr<ClusterHandle::Use> ClusterHandle::Open() {
  if (forked()) {
    Raise(Status(
        Code::kFailedPrecondition,
        "this cluster was connected in process " + std::to_string(process_) +
            "; this is process " + std::to_string(getpid()) + ", a fork of it",
        "start workers with multiprocessing's \"spawn\" or "
        "\"forkserver\" (DataLoader(multiprocessing_context=\"spawn\"))"
        " and connect in each of them"));
  }
  std::shared_ptr<Use> use = TryOpen();
  if (use == nullptr) RaiseClosed("this cluster");
  return use;
}

std::shared_ptr<ClusterHandle::Use> ClusterHandle::TryOpen() {
  if (forked()) return nullptr;
  std::lock_guard<std::mutex> lock(mu_);
  return closed_ ? nullptr : std::make_shared<Use>(shared_from_this());
}

void ClusterHandle::WaitForSender() {
  if (forked()) return;
  const std::shared_future<void> last = sender().last();
  while (last.valid() && !WaitOneSlice(last)) continue;
}

ClusterHandle::Use::Use(std::shared_ptr<ClusterHandle> handle)
    : handle_(std::move(handle)) {
  ++handle_->uses_;  // TryOpen holds the lock
}

ClusterHandle::Use::~Use() {
  std::lock_guard<std::mutex> lock(handle_->mu_);
  if (--handle_->uses_ == 0) handle_->idle_.notify_all();
}

// The calls that block have deadlines; a Ctrl-C ends the wait for them and
// leaves the cluster closed to new ones, to be closed again or collected.
void ClusterHandle::Close() {
  if (forked()) return;
  if (cluster_ != nullptr) cluster_->AwaitCoordinator({});
  while (true) {
    {
      py::gil_scoped_release released;
      std::unique_lock<std::mutex> lock(mu_);
      closed_ = true;
      if (idle_.wait_for(lock, kSignalsEvery, [this] { return uses_ == 0; })) {
        break;
      }
    }
    if (PyErr_CheckSignals() != 0) throw py::error_already_set();
  }
  planner().Stop();
  sender().Stop();
  // Another thread may close the cluster too while a job is left.
  std::shared_ptr<Cluster> cluster = cluster_;
  // One at a time: others may be collected while one is left.
  while (!jobs_.empty()) {
    const auto job = jobs_.begin();
    std::shared_ptr<Job> membership = std::move((*job)->job_);
    jobs_.erase(job);
    py::gil_scoped_release released;
    membership.reset();
  }
  cluster_.reset();
  {
    py::gil_scoped_release released;
    cluster.reset();
  }
  while (!WaitForCallbacks(std::chrono::hours(1))) continue;
}

ClusterHandle::JobHandle::JobHandle(std::shared_ptr<ClusterHandle> cluster,
                                    std::unique_ptr<Job> job)
    : cluster_(std::move(cluster)), job_(std::move(job)) {
  cluster_->jobs_.insert(this);
}

ClusterHandle::JobHandle::~JobHandle() {
  cluster_->jobs_.erase(this);
  if (cluster_->forked()) {  // leaked, as the cluster is
    new std::shared_ptr<Job>(std::move(job_));
    return;
  }
  // Somebody may close the cluster meanwhile.
  std::shared_ptr<Cluster> used = cluster_->cluster_;
  py::gil_scoped_release released;
  job_.reset();
  used.reset();
}

std::shared_ptr<Job> ClusterHandle::JobHandle::job() {
  if (job_ == nullptr) RaiseClosed("this job's cluster");
  return job_;
}

}  // namespace paramo::python
