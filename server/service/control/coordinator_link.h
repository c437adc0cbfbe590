// The server's line to the coordinator: registers, beats, and follows the
// cluster state. Loses nothing when the coordinator is away: pushes and pulls
// go on, only changes wait. What it said last may have reached some servers
// only; the others hear it from them.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <thread>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/calendar.h"
#include "common/clock/clock.h"
#include "common/tls/credentials_ptr.h"
#include "server/service/storage/damage.h"
#include "server/store/disk/former_incarnation.h"

namespace paramo {

namespace v1 {
class ClusterDate;
class ClusterState;
class HeartbeatRequest;
}  // namespace v1

// Owned by the server. Two threads: one beats (and registers again when the
// coordinator has forgotten us), one watches.
class CoordinatorLink {
 public:
  struct Options {
    std::vector<std::string> coordinators;  // host:port, tried in turn
    std::string address;  // our data plane, as others reach it
    std::string metrics_address;
    uint64_t incarnation = 0;
    uint64_t cluster_id = 0;  // from the data directory; 0 = none yet
    uint32_t server_id = 0;   // likewise
    // Called for each registration and heartbeat; must not block.
    std::function<Damage()> damage = [] { return Damage(); };
    // The incarnation before this one, of which nothing but damaged shards can
    // be missing; 0 where that is not known.
    uint64_t continues = 0;
    // Polled between attempts to register. May be null.
    std::function<bool()> cancelled = nullptr;
    // The newest state accepted in an earlier run; null if there is none.
    std::shared_ptr<const v1::ClusterState> last_state = nullptr;
    tls::CredentialsPtr tls = nullptr;
    std::string name = {};
    std::string zone = {};
    std::string host_id = {};
    bool restored = false;
    uint64_t capacity_bytes = 0;  // see MeasureRowCapacity
    std::vector<FormerIncarnation> former_incarnations = {};
    // Gets the newest version of the cluster state from each heartbeat, with
    // the time at which that was sent. May be null; must not block.
    std::function<void(uint64_t, absl::Duration)> on_confirmed = nullptr;
    // Follows the cluster's date from the registration on. May be null.
    Calendar* calendar = nullptr;
  };

  struct Registration {
    uint64_t cluster_id = 0;
    uint64_t cluster_incarnation = 0;
    uint32_t server_id = 0;
  };

  // Applies a newer state; returns when it is in force on every shard here.
  // Called on the watching thread, one at a time.
  using OnState = std::function<void(std::shared_ptr<const v1::ClusterState>)>;

  // `clock` outlives the link.
  CoordinatorLink(Options options, const Clock& clock);
  ~CoordinatorLink();
  CoordinatorLink(const CoordinatorLink&) = delete;
  CoordinatorLink& operator=(const CoordinatorLink&) = delete;

  // Registers, trying until `timeout`. Time during which the coordinator waits
  // for `paramo cluster recover` does not count.
  // Errors: those of RegisterServer that are final (another cluster, id taken);
  //         FAILED_PRECONDITION  who answers is no coordinator
  //         UNAVAILABLE  no coordinator answered in time
  //         CANCELLED    by Options::cancelled or Stop
  absl::StatusOr<Registration> Register(absl::Duration timeout);

  // Adds what shards have to tell. On the beating thread; must not block.
  using FillBeat = std::function<void(v1::HeartbeatRequest&)>;

  // Gets the sessions whose clients have closed. On the beating thread.
  using OnClosed = std::function<void(std::span<const uint64_t> sessions)>;

  // After Register: starts beating and watching.
  void Start(OnState on_state, FillBeat fill_beat, OnClosed on_closed = {});

  // There is something to tell that should not wait for the next beat.
  void BeatNow();

  // From now on, heartbeats ask for this server's primaries to be handed over.
  void AnnounceStop();
  // How long no coordinator has responded; zero while one does.
  absl::Duration LostFor();

  // Says goodbye when `leaving`, then stops both threads.
  void Stop(bool leaving);

 private:
  struct Rpc;  // stubs and the running watch

  void Beat();
  absl::Duration BeatInterval();
  void Watch();
  absl::Status WatchCoordinator(size_t coordinator);
  absl::Status WatchPeer(const std::string& address);
  void Take(v1::ClusterState state);
  std::shared_ptr<const v1::ClusterState> LastState();
  // The newest version of the cluster's state.
  absl::StatusOr<uint64_t> SendHeartbeat(size_t coordinator, bool leaving);
  void FollowDate(const v1::ClusterDate& date, absl::Duration asked_at);
  bool WaitUnlessStopping(absl::Duration time);
  // The one to ask; and that it was the wrong one. Both threads ask, so the
  // second complaint about the same one changes nothing.
  size_t ThisCoordinator() const;
  void NextCoordinator(size_t coordinator);

  const Options options_;
  const Clock& clock_;
  const uint64_t host_ = ReadHostId();
  Registration registration_;
  OnState on_state_;
  FillBeat fill_beat_;
  OnClosed on_closed_;
  uint64_t closed_cursor_ = 1;  // of the beating thread; 0 would ask for none
  absl::Duration heartbeat_ = absl::Milliseconds(50);
  std::unique_ptr<Rpc> rpc_;

  // Newest version in force; written by the watching thread, read by the
  // beating one. Relaxed: a number on its own.
  std::atomic<uint64_t> applied_version_{0};
  // No coordinator answers beats. Relaxed: whom to watch, not what is there.
  std::atomic<bool> lost_{false};
  // A state was refused; registering again tells the coordinator. Relaxed.
  std::atomic<bool> refused_{false};
  std::atomic<bool> stop_announced_{false};  // relaxed: a flag on its own
  // Data planes of the other servers that are up, in the newest state. Of the
  // watching thread.
  std::vector<std::string> peers_;

  Mutex mu_;
  CondVar wake_;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  absl::Duration lost_at_ ABSL_GUARDED_BY(mu_) = absl::InfiniteDuration();
  bool beat_now_ ABSL_GUARDED_BY(mu_) = false;
  // Only successors of this state are accepted. Shared with the shards' view.
  std::shared_ptr<const v1::ClusterState> last_state_ ABSL_GUARDED_BY(mu_);

  std::thread beating_;
  std::thread watching_;
};

}  // namespace paramo
