// Decides which outcomes of data requests show that this server fails its
// clients, and finds requests that get no answer.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/health/troubles.h"
#include "common/wire/reply.h"
#include "common/wire/request.h"
#include "server/shard/cluster_view.h"
#include "server/shard/counters.h"

namespace paramo {

class ServedRequest;

// How long a request may be refused or wait before it counts as a trouble.
// Backpressure and failovers normally take well under a second.
inline constexpr absl::Duration kRequestPatience = absl::Seconds(5);

enum class Fault {
  kNone,       // the caller's mistake, or normal routing
  kRetryable,  // the server's fault if it persists
  kFinal,      // the server's fault, and the client reports an error
};

// Every error is the server's fault unless it is known not to be.
Fault ClassifyError(absl::StatusCode code, wire::Reason reason);

// Owned by the server; the references outlive it. Threads: any.
class RequestHealth {
 public:
  // A request's place in the list of running ones. Guarded by mu_.
  struct Entry {
    const ServedRequest* request = nullptr;
    Entry* previous = nullptr;
    Entry* next = nullptr;
    // When Sample first saw it wait for this server; infinite before that.
    absl::Duration waiting_since = absl::InfiniteDuration();
  };

  RequestHealth(health::Troubles& troubles, const Clock& clock,
                const ShardCounters& counters)
      : troubles_(troubles), clock_(clock), counters_(counters) {}

  // Before the request's tasks are submitted, and when all are done.
  void Begin(const ServedRequest& request, Entry& entry);
  void End(const ServedRequest& request, Entry& entry);

  // The request was refused as a whole.
  void NoteRefusal(const wire::RequestView& request, const absl::Status& status,
                   wire::Reason reason);

  // Forgets the failures that the change may have cured: those of shards whose
  // replicas changed, of dropped tables, and of copies to servers that left.
  void NoteView(const ClusterView& before, const ClusterView& after);

  // Takes whether the server lacks disk space or memory for rows. The end of a
  // shortage ends the failures of requests and merges. Called periodically.
  void NoteShortage(bool is_short);

  // Looks for requests that have waited for too long. Called periodically.
  void Sample();

  // The refusals of pushes, or of pulls, for lack of some resource.
  struct Overload {
    uint64_t refusals = 0;
    bool lasts = false;       // nothing has succeeded since the last refusal
    uint64_t recoveries = 0;  // successes that followed a refusal
  };
  Overload overload(bool of_pulls) const;

 private:
  struct Section {
    health::Activity activity;
    uint32_t shard;
    const wire::SectionView& view;
  };

  // Relaxed: the fields are only sampled.
  struct OverloadCounters {
    std::atomic<uint64_t> refusals{0};
    std::atomic<bool> lasts{false};
    std::atomic<uint64_t> recoveries{0};
  };

  void NoteReply(const Section& section, const wire::SectionReply& reply,
                 absl::Duration began);
  void NoteError(const Section& section, uint32_t code, uint32_t reason,
                 absl::string_view message, absl::Duration waited);
  static health::Work TableOf(const Section& section);
  static health::Work RetriesOf(const Section& section);

  health::Troubles& troubles_;
  const Clock& clock_;
  const ShardCounters& counters_;
  std::array<OverloadCounters, 2> overloads_;  // of pushes and of pulls
  std::atomic<bool> is_short_{false};          // relaxed: it has one writer

  Mutex mu_;
  Entry* running_ ABSL_GUARDED_BY(mu_) = nullptr;
};

}  // namespace paramo
