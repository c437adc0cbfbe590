// The machinery behind a Cluster: joins the parts, owns the threads.
//
//   caller's thread     Start -> WriteRequest -> DataChannel::Send
//   executor thread     reply -> Claim -> ReadReply -> OnReply -> future
//   transfer threads    both of these for large calls, after Start
//   timer thread        Delivery::Tick: retries, deadlines, "still waiting"
//   view thread         newer shard maps -> Delivery::OnMap
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <exception>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <thread>
#include <type_traits>
#include <utility>

#include "absl/container/flat_hash_set.h"
#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/core/calls/call.h"
#include "client/core/calls/recent_splits.h"
#include "client/core/control/control.h"
#include "client/core/control/startup_notes.h"
#include "client/core/control/view.h"
#include "client/core/delivery/delivery.h"
#include "client/core/lifetime/use_count.h"
#include "client/core/overdraft.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/mem/rope.h"
#include "paramo/cluster.h"
#include "paramo/job.h"

namespace paramo {

class ClientExecutor;
class DataChannel;

namespace client {

class Announcer;
class ClientLog;
class ReachReporter;
class SessionKeeper;

// The transfer threads of a process that shares `cores` among `workers`.
int CountTransferThreads(int cores, int workers);
int DefaultTransferThreads();

// What is said about a call besides its parts.
struct CallOptions {
  uint64_t clock = 0;
  uint32_t examples = 1;
  uint64_t data_position = 0;
  bool end_of_clock = false;
  bool is_admitted = false;  // as in PushOptions
  // As in StepOptions.
  bool pulled_ahead = false;
  std::string codec;  // of every part; empty: of each its table's
  std::chrono::milliseconds deadline{0};
};

// Tells a pending call that its future is gone. With `frees_arrays`, the call
// does not touch the caller's arrays once this has returned.
using DropHook = std::function<void(bool frees_arrays)>;

// Life: shared by the Cluster and its tables, jobs and futures. The Cluster
// closes it, which ends its threads and connections.
// Lock order: `mu_` (the state machine) and `channels_mu_` are never held
// together, and neither while a message is written, read or sent.
// Threads: all public methods from any.
class Core final : public internal::CallOwner,
                   public std::enable_shared_from_this<Core>,
                   private Arrivals {
 public:
  static Result<std::shared_ptr<Core>> Connect(ConnectOptions options);
  ~Core();
  // Call it once; see ~Cluster.
  void Close();

  // Fails after Close or a fork. Takes no lock.
  Status CheckOpen() const;
  bool IsInherited() const override;
  Status CheckMayWait() const override;
  void RunCallback(const std::function<void()>& run) const override;
  void ReportUnreadPush(const Status& failure) override;

  // Returns the promise of a call of this connection.
  template <typename T>
  Promise<T> MakePromise() {
    Promise<T> promise(arrivals());
    promise.state_->owner = shared_from_this();
    promise.state_->exceptions = std::uncaught_exceptions();
    promise.state_->is_push = std::is_same_v<T, Result<PushAck>>;
    return promise;
  }
  template <typename T>
  Future<T> MakeReady(T value) {
    Promise<T> promise = MakePromise<T>();
    promise.Set(std::move(value));
    return promise.future();
  }
  template <typename T>
  static DropHook& DropHookOf(Future<T>& future) {
    return future.state_->on_drop;
  }

  // Fixed by Connect.
  uint64_t cluster_id() const { return cluster_id_; }
  uint32_t shard_count() const { return shard_count_; }

  Control& control() { return *control_; }
  View& view() { return *view_; }
  Announcer& announcer() { return *announcer_; }
  Overdraft& overdraft() { return overdraft_; }
  absl::Duration Deadline(std::chrono::milliseconds wanted) const;

  // The session of pushes outside any job, which the first of them opens; null
  // before that.
  std::shared_ptr<Session> OpenedSession();

  // Checks the parts, makes the call and sends it. `session` may be null for
  // pulls.
  Future<Status> Pull(std::span<const PullPart> parts,
                      std::shared_ptr<Session> session,
                      const CallOptions& options);
  Future<Result<PushAck>> Push(std::span<const PushPart> pushes,
                               std::span<const PullPart> pulls,
                               std::shared_ptr<Session> session,
                               const CallOptions& options);
  // The same in the default session.
  Future<Result<PushAck>> Push(std::span<const PushPart> pushes,
                               std::span<const PullPart> pulls,
                               const CallOptions& options);

  // The same for a job's step, with a result for each half. The pulls are for
  // `pull_clock`, and fail with DEADLINE_EXCEEDED if servers hold them for
  // `hold`.
  PushPullFutures PushPull(std::span<const PushPart> pushes,
                           std::span<const PullPart> pulls,
                           std::shared_ptr<Session> session,
                           const CallOptions& options, uint64_t pull_clock,
                           absl::Duration hold);

  // Deduplicates keys and groups them by shard.
  Split Route(const TableHandle& handle, std::span<const uint64_t> keys);

  Status Flush(std::chrono::milliseconds deadline);
  ClusterStats stats();
  // ClusterStats::parked alone, which takes no lock.
  absl::Duration parked() const {
    return absl::Microseconds(parked_us_.load(std::memory_order_relaxed));
  }
  Clock& clock() { return clock_; }
  void Log(const std::string& line) const;
  // Where callers read their answers.
  Arrivals* arrivals() { return this; }

  static Table MakeTable(std::shared_ptr<const TableHandle> handle) {
    return Table(std::move(handle));
  }
  static Tensor MakeTensor(std::shared_ptr<const TableHandle> handle) {
    return Tensor(std::move(handle));
  }

 private:
  // The connections to one server: big messages do not stand in front of
  // small ones. Each is fixed once it is there.
  struct Lanes {
    std::unique_ptr<DataChannel> small;
    std::unique_ptr<DataChannel> bulk;
    // By Outgoing::connection. Guarded by channels_mu_.
    std::map<uint32_t, std::unique_ptr<DataChannel>> transfer;
  };

  explicit Core(ConnectOptions options);

  // Opens the session of pushes outside any job, or waits for who does, until
  // then.
  Result<std::shared_ptr<Session>> DefaultSession(absl::Duration until);
  std::shared_ptr<Call> NewCall(std::shared_ptr<Session> session,
                                const CallOptions& options);
  void SplitPart(bool whole, const std::shared_ptr<const PlannedKeys>& plan,
                 Part& part);
  Status PreparePush(std::span<const PushPart> pushes,
                     std::span<const PullPart> pulls,
                     const CallOptions& options, Call& call);
  Status AddPart(const PullPart& in, const std::string& codec, Call& call);
  Status AddPart(const PushPart& in, const std::string& codec, Call& call);
  static void LeaveReadingToTransfers(Call& call);
  // Returns the call's number.
  uint64_t Start(std::shared_ptr<Call> call, bool end_of_clock);

  // Which half of a call a future stands for.
  enum class Half { kPushes, kAll };
  void OnDrop(uint64_t number, Half half, bool frees_arrays);
  // Waits, without the lock, until no thread is in the call's arrays. Returns
  // false if the call is over by then.
  bool AwaitIdle(const Call& call) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  static bool HasCallback(const Call& push);
  void FinishPushes();
  bool CancelIfUnsafe(const Outgoing& out);

  // Runs `step` of the state machine under the lock, then what it asks for.
  void Step(absl::FunctionRef<void(absl::Duration now, Effects&)> step);
  void Collect(Effects& effects) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Perform(Effects& effects);
  DataChannel& OrdinaryChannel(const Outgoing& out);
  void Send(const Outgoing& out, DataChannel& channel);
  bool ReadUntil(const std::function<bool()>& ready,
                 std::chrono::milliseconds timeout) override;
  void Announce() override;
  void OnDone(uint64_t flight, absl::StatusOr<Rope> reply);
  void RunTimer();

  // core_transfer.cc
  void SetSlack(absl::Duration slack);
  DataChannel& TransferChannel(std::string_view address, uint32_t connection);
  void HandOver(Outgoing out);
  void Transfer(Outgoing out, DataChannel& channel);
  void OnSent(uint64_t flight, size_t shared_bytes);

  absl::Status WaitForShards();
  void AskStartingServers();
  Lanes& LanesTo(std::string_view address);
  std::unique_ptr<DataChannel> MakeChannel(ClientExecutor& executor,
                                           const std::string& address,
                                           const char* lane, bool shm);

  const ConnectOptions options_;
  SteadyClock clock_;
  const std::unique_ptr<ClientLog> log_;
  uint64_t cluster_id_ = 0;
  uint32_t shard_count_ = 0;
  std::atomic<bool> is_closing_ = false;  // sequentially consistent
  UseCount callers_;                      // of the executor and the channels
  std::unique_ptr<ClientExecutor> executor_;
  std::unique_ptr<Control> control_;
  std::unique_ptr<View> view_;
  std::unique_ptr<Announcer> announcer_;
  std::unique_ptr<ReachReporter> reach_;
  std::unique_ptr<SessionKeeper> session_keeper_;
  std::thread timer_;
  StartupNotes startup_notes_;
  RecentSplits recent_splits_;
  Overdraft overdraft_;

  Mutex mu_;
  CondVar timer_wake_;
  CondVar reported_;
  Delivery delivery_ ABSL_GUARDED_BY(mu_);
  absl::Duration timer_until_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  // Calls that are over, but whose futures are not ready yet.
  absl::flat_hash_set<uint64_t> reporting_ ABSL_GUARDED_BY(mu_);
  // Started calls whose futures are not ready yet.
  int64_t unfinished_ ABSL_GUARDED_BY(mu_) = 0;
  size_t copied_bytes_ ABSL_GUARDED_BY(mu_) = 0;  // the sum over those calls
  CallPool calls_ ABSL_GUARDED_BY(mu_);

  Mutex channels_mu_;
  std::map<std::string, Lanes, std::less<>> channels_
      ABSL_GUARDED_BY(channels_mu_);
  // The first large call starts these threads.
  std::unique_ptr<ClientExecutor> transfers_ ABSL_GUARDED_BY(channels_mu_);
  absl::Duration slack_ ABSL_GUARDED_BY(channels_mu_);  // of both executors

  Mutex session_mu_;
  CondVar opened_;  // or not, and another may try
  bool opening_ ABSL_GUARDED_BY(session_mu_) = false;  // somebody is at it
  std::shared_ptr<Session> session_ ABSL_GUARDED_BY(session_mu_);

  // Relaxed counters.
  std::atomic<uint64_t> pushes_{0};
  std::atomic<uint64_t> pulls_{0};
  std::atomic<uint64_t> keys_routed_{0};
  std::atomic<int64_t> parked_us_{0};
  std::atomic<uint64_t> bytes_sent_{0};
  std::atomic<uint64_t> bytes_received_{0};
};

}  // namespace client
}  // namespace paramo
