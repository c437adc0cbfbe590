#include "common/transport/client/client_loop.h"

#include <grpcpp/alarm.h>
#include <grpcpp/completion_queue.h>
#include <pthread.h>

#include <algorithm>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/transport/grpc_time.h"
#include "common/transport/settings.h"

namespace paramo {
namespace {

// Who has waited for an answer will soon wait for the next one: so long the
// loop's own thread keeps away. What nobody waits for is handled that much
// later.
constexpr absl::Duration kPause = absl::Milliseconds(1);
// During a longer wait of a caller, the loop's thread sleeps until the caller
// wakes it, and does not check after every pause.
constexpr absl::Duration kLongWait = absl::Milliseconds(3);

}  // namespace

ClientLoop::ClientLoop(int index, const char* name) {
  KeepGrpcInitialised();
  queue_ = std::make_unique<grpc::CompletionQueue>();
  alarm_ = std::make_unique<grpc::Alarm>();
  thread_ = std::thread([this, index, name] { Run(index, name); });
}

ClientLoop::~ClientLoop() {
  live_.WaitForNone();
  queue_->Shutdown();
  thread_.join();
  RunPosted();  // whatever came after the thread's last look
}

void ClientLoop::Post(std::function<void()> task) {
  MutexLock lock(mu_);
  posted_.push_back(std::move(task));
  Poke();
}

void ClientLoop::WakeAt(absl::Duration at, std::weak_ptr<TimerTarget> target) {
  MutexLock lock(mu_);
  timers_.emplace(at, std::move(target));
  if (at < wakes_at_) Poke();
}

void ClientLoop::Poke() {
  if (poked_ || OnThread()) return;  // the thread looks before it sleeps
  poked_ = true;
  alarm_->Set(queue_.get(), gpr_now(GPR_CLOCK_MONOTONIC),
              static_cast<Completion*>(this));
}

void ClientLoop::Complete(bool) {
  MutexLock lock(mu_);
  poked_ = false;
}

absl::Duration ClientLoop::NextWake(absl::Duration until) {
  MutexLock lock(mu_);
  wakes_at_ = timers_.empty() ? until : std::min(until, timers_.begin()->first);
  return wakes_at_;
}

void ClientLoop::Run(int index, const char* name) {
  pthread_setname_np(pthread_self(), absl::StrCat(name, "-", index).c_str());
  do {
    TakeTurn();
  } while (HandleNext(absl::InfiniteDuration()));
}

// Returns when nobody else is to handle what comes next.
void ClientLoop::TakeTurn() {
  MutexLock lock(mu_);
  if (OnThread()) {
    if (waiting_ == 0) return;
    LeaveRun();
  }
  for (;;) {
    const bool taken = is_run() || waiting_ > 0;
    if (taken && Now() - left_at_ >= kLongWait) {
      sleeps_ = true;
      turn_.WaitFor(mu_, absl::Seconds(1));
      sleeps_ = false;
      continue;
    }
    const absl::Duration pause = taken ? kPause : left_at_ + kPause - Now();
    if (pause <= absl::ZeroDuration()) break;
    turn_.WaitFor(mu_, pause);
  }
  runner_ = std::this_thread::get_id();
}

void ClientLoop::LeaveRun() {
  runner_ = std::thread::id();
  if (waiting_ > 0) ready_.NotifyOne();
}

bool ClientLoop::RunUntil(absl::FunctionRef<bool()> ready,
                          absl::Duration timeout) {
  if (ready()) return true;
  if (timeout <= absl::ZeroDuration()) return false;
  const absl::Duration until = Now() + timeout;
  MutexLock lock(mu_);
  while (!ready() && Now() < until) {
    if (is_run()) {
      ++waiting_;
      ready_.WaitFor(mu_, until - Now());
      --waiting_;
      continue;
    }
    runner_ = std::this_thread::get_id();
    mu_.Unlock();
    while (HandleNext(until) && !ready() && Now() < until) continue;
    mu_.Lock();
    LeaveRun();
  }
  left_at_ = Now();
  if (sleeps_) turn_.NotifyOne();
  if (!is_run() && waiting_ > 0) ready_.NotifyOne();
  return ready();
}

void ClientLoop::Announce() {
  MutexLock lock(mu_);
  if (waiting_ > 0) ready_.NotifyAll();
  if (is_run()) Poke();
}

// False: the queue is shut down.
bool ClientLoop::HandleNext(absl::Duration until) {
  const bool posted = RunPosted();
  // One of these may be what the caller waits for.
  if (RunTimers() || posted) return true;
  RunSoon();
  const absl::Duration wake = NextWake(until);
  const gpr_timespec deadline =
      GrpcDeadline(wake == absl::InfiniteDuration() ? wake : wake - Now());
  void* tag;
  bool ok;
  switch (queue_->AsyncNext(&tag, &ok, deadline)) {
    case grpc::CompletionQueue::SHUTDOWN:
      return false;
    case grpc::CompletionQueue::TIMEOUT:
      break;
    case grpc::CompletionQueue::GOT_EVENT:
      static_cast<Completion*>(tag)->Complete(ok);
      break;
  }
  return true;
}

void ClientLoop::RunSoon() {
  for (size_t i = 0; i < soon_.size(); ++i) soon_[i]->Complete(/*ok=*/true);
  soon_.clear();
}

bool ClientLoop::RunPosted() {
  std::vector<std::function<void()>> tasks;
  {
    MutexLock lock(mu_);
    tasks.swap(posted_);
  }
  for (const auto& task : tasks) task();
  return !tasks.empty();
}

bool ClientLoop::RunTimers() {
  std::vector<std::weak_ptr<TimerTarget>> due;
  const absl::Duration now = Now();
  {
    MutexLock lock(mu_);
    const auto end = timers_.upper_bound(now);
    for (auto it = timers_.begin(); it != end; ++it)
      due.push_back(std::move(it->second));
    timers_.erase(timers_.begin(), end);
  }
  for (const auto& target : due)
    if (auto alive = target.lock()) alive->OnTimer(now);
  return !due.empty();
}

}  // namespace paramo
