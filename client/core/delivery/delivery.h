// Carries parcels to their servers until they are answered or the deadline has
// passed: windows, retries, new shard maps. A pure state machine: messages and
// time in, effects out; no threads, no sockets, no clock.
//
//   Start ----> ready --Dispatch--> in flight --Claim--> answering
//     |           ^                     |                    | OnReply
//     v           | due, or new map     | OnFailure          v
//   queued     waiting <----------------+------- retryable --+-- final: settled
//   (window)
//
// Order. Pushes of a session go to each shard in the order of their numbers,
// retries too: later ones are kept back while an earlier one waits to be sent
// again. A server holds what comes too early, so out of order it would fill up
// with pushes that wait for one it cannot read. Replies of one request that
// have to be retried go again together, in one request.
//
// A call gets the numbers of its pushes all at once, when every shard that it
// touches has room, and calls get theirs in turn. If each shard let go its part
// when it could, a client that is full would send its calls section by section,
// each a request, whose answers make room for sections again. The price: while
// a server is away, a session whose window on it is full waits, on the others
// too.
//
// Room. A server has kRequestsPerServerMax requests of pushes and as many of
// pulls at most, and kBytesPerServerMax of each; beyond it, calls wait their
// turn here. So pulls that are held until other workers come leave room for the
// push that they wait for. Pushes sent again are not held to it: one on which
// the others wait always reaches its server (which reads kStreamInFlightMax at
// a time).
//
// Large calls. Each shard belongs to one of its server's transfer connections,
// which has room of its own (load.h). A connection gets its next request when
// it has taken an earlier one, so a call of any size needs little memory.
//
// What is retried: UNAVAILABLE and broken connections (after a jittered,
// doubling delay), ABORTED (as soon as a newer shard map is here, or after the
// delay), RESOURCE_EXHAUSTED with a retry-after, damaged frames. A retried
// push keeps its number and its payload, byte for byte. When too much fails,
// every delay is the longest (retry_budget.h).
//
// Numbers. A push that gives up at its deadline with a number that no server
// has answered leaves a *filler*: an empty push with that number, resent until
// it is answered. If the push had arrived, the server refuses the filler as
// "same number, other bytes" when the push is committed, which counts once; if
// not, the filler takes its place and the push, should it still arrive, is
// refused. Either way the number is settled and later pushes are not held up.
#pragma once

#include <array>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <memory_resource>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/container/inlined_vector.h"
#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/core/calls/call.h"
#include "client/core/delivery/load.h"
#include "client/core/delivery/retry_budget.h"
#include "client/core/delivery/session.h"
#include "common/base/random.h"
#include "common/routing/shard_map.h"

namespace paramo::client {

// What goes to so few servers at a time asks for no memory.
inline constexpr size_t kFewServers = 4;

// One request to be written and sent. While it is written its call is busy:
// Delivery::OnWritten when done. For a transfer connection, that time begins
// with Delivery::BeginWriting.
struct Outgoing {
  struct Section {
    uint32_t parcel;
    wire::SectionHeader header;
    bool returned = false;  // a pull that is not written; a push returns it
  };
  uint64_t flight = 0;  // names the attempt; not the id on the wire
  std::shared_ptr<Call> call;
  uint32_t server = 0;       // index into the map's servers
  std::string_view address;  // Delivery's
  uint32_t connection = kOrdinaryConnection;
  size_t bytes = 0;  // of the request or its reply, the larger; an estimate
  absl::Duration timeout;
  // In the order of the parcels, except that the returned ones come last.
  std::vector<Section> sections;
};

// A reply's call, busy until OnReply, and which of its sections still want
// their answer: others have been given up or sent elsewhere, and their rows
// are not to be touched.
struct Claimed {
  std::string_view address;    // Delivery's
  Load* load = nullptr;        // likewise
  std::shared_ptr<Call> call;  // null: nobody wants the reply
  // In the order of Outgoing::sections.
  absl::InlinedVector<uint32_t, kShardsDefault> parcels;
  absl::InlinedVector<bool, kShardsDefault> wanted;
};

// What became of one section.
struct SectionResult {
  wire::SectionReplyHeader header;
  std::string message;
  // The server looked at this section; otherwise at the request as a whole, or
  // its answer could not be used.
  bool answered = true;
  std::vector<wire::PartReply> parts = {};  // of a bundle
};

// What the caller has to do, after releasing its lock.
struct Effects {
  absl::InlinedVector<Outgoing, kFewServers> send;
  absl::InlinedVector<std::shared_ptr<Call>, kFewServers> done;
  std::vector<std::string> log;
  bool refresh = false;      // the shard map may be old: ask for a newer one
  bool ask_servers = false;  // a shard has had no primary for some time
  // The address to which a connection has failed; empty if none has.
  std::string_view unreachable;
};

struct DeliveryCounters {
  uint64_t requests = 0;
  uint64_t retries = 0;
  uint64_t calls = 0;  // fillers are not counted, here or in the next two
  uint64_t push_sections = 0;
  uint64_t pull_sections = 0;
};

// Invariants
//   1. A parcel is in at most one live attempt; answers of others are ignored.
//   2. A call is done when no parcel is open and nobody is in its memory.
//   3. Every number taken from a session is settled by an answer, or its
//      session is over.
// Threads: none of its own; the owner serialises all calls.
class Delivery {
 public:
  // `seed`: of the retry jitter. Without transfer threads, all calls use the
  // ordinary connections.
  explicit Delivery(uint64_t seed, uint32_t transfer_threads = 0)
      : transfer_threads_(transfer_threads), jitter_(seed) {}

  void OnMap(std::shared_ptr<const ShardMap> map, absl::Duration now,
             Effects& effects);
  const ShardMap* map() const { return map_.get(); }
  // Appended to the error of a parcel whose shard has no primary.
  void SetStartupNote(std::string note) { startup_note_ = std::move(note); }

  // Takes charge of a call whose parcels are made.
  void Start(std::shared_ptr<Call> call, absl::Duration now, Effects& effects);

  // A reply has come: what it is to be read into.
  Claimed Claim(uint64_t flight, absl::Duration now, Effects& effects);
  // It has been read: results[i] is about claimed.parcels[i].
  void OnReply(Claimed claimed, std::span<const SectionResult> results,
               absl::Duration now, Effects& effects);
  // No reply will come. `never_sent`: the request certainly did not leave.
  void OnFailure(uint64_t flight, const absl::Status& why, bool never_sent,
                 absl::Duration now, Effects& effects);

  // A transfer thread has come to this request. False: the request is obsolete,
  // and its call's memory must not be read.
  bool BeginWriting(const Outgoing& out, absl::Duration now, Effects& effects);
  // The message has been written.
  void OnWritten(Outgoing out, Effects& effects);
  // A transfer connection has taken the message. `shared_bytes`: as in Load.
  void OnSent(uint64_t flight, size_t shared_bytes, absl::Duration now,
              Effects& effects);

  // Does what is due. Call it at NextWake, or earlier.
  void Tick(absl::Duration now, Effects& effects);
  absl::Duration NextWake() const;

  // The call of that number, or null if it is done.
  std::shared_ptr<Call> Find(uint64_t number) const;
  // The calls that are not done, without fillers.
  std::vector<std::shared_ptr<Call>> ListCalls() const;
  // Gives up what is still open of the call.
  void Cancel(const std::shared_ptr<Call>& call, const absl::Status& why,
              absl::Duration now, Effects& effects);

  // Fails every call with CANCELLED, and those that come after.
  void Shutdown(Effects& effects);

  // Number of the newest call, and of the oldest one not done (0 = none);
  // fillers are not counted.
  uint64_t newest() const { return last_number_; }
  uint64_t oldest() const { return live_.empty() ? 0 : live_.begin()->first; }
  // What the oldest call waits for. There must be one.
  std::string DescribeOldest(absl::Duration now) const;
  // Neither calls nor fillers.
  bool idle() const { return live_.empty() && fillers_.empty(); }
  const DeliveryCounters& counters() const { return counters_; }

 private:
  struct Flight {
    std::shared_ptr<Call> call;
    absl::InlinedVector<uint32_t, kShardsDefault> parcels;
    std::string_view address;
    size_t bytes = 0;
    Load* load = nullptr;
    bool is_unsent = false;  // counts in Load::unsent
  };
  using Loads = std::array<Load, 2>;  // of pulls and of pushes
  // How a shard's requests reach its server.
  struct Route {
    std::string_view address;
    uint32_t connection = kOrdinaryConnection;
    Loads* loads = nullptr;
  };

  // delivery_send.cc
  static void Admit(const std::shared_ptr<Call>& call);
  static bool TakeNumbers(Call& call);
  void Dispatch(const std::shared_ptr<Call>& call, absl::Duration now,
                Effects& effects);
  void SendReady(const std::shared_ptr<Call>& call, absl::Duration now,
                 Effects& effects);
  bool IsSendable(const std::shared_ptr<Call>& call, uint32_t parcel,
                  absl::Duration now, Effects& effects);
  void LetFollow(std::map<uint64_t, std::shared_ptr<Call>>& calls,
                 absl::Duration now);
  const Route& RouteOf(const Call& call, ShardId shard) const {
    return routes_[shard][call.is_transferred];
  }
  void DispatchWaiting(Load& load, absl::Duration now, Effects& effects);
  Outgoing NewRequest(const std::shared_ptr<Call>& call, ShardId shard,
                      absl::Duration now);
  void AddToRequest(const std::shared_ptr<Call>& call, uint32_t parcel,
                    Outgoing& out);
  static bool MayPull(const Call& call, uint32_t pull, uint64_t flight);
  wire::SectionHeader MakeHeader(const Call& call, uint32_t parcel) const;
  void Launch(Outgoing out, Effects& effects);

  // delivery_reply.cc
  void HandleAnswer(const std::shared_ptr<Call>& call, uint32_t parcel,
                    const SectionResult& result, absl::Duration backoff,
                    absl::Duration now, Effects& effects);
  void HandleRefusal(const std::shared_ptr<Call>& call, uint32_t parcel,
                     const SectionResult& result, absl::Duration backoff,
                     absl::Duration now, Effects& effects);
  void RetryLater(Call& call, uint32_t parcel, absl::Status why,
                  absl::Duration delay, bool wants_map, absl::Duration now);
  absl::Duration Backoff(const Call& call, const Claimed& claimed);
  void SettleNumber(const std::shared_ptr<Call>& call, uint32_t parcel);
  void FailParcel(const std::shared_ptr<Call>& call, uint32_t parcel,
                  absl::Status why);
  void EndSession(const std::shared_ptr<Session>& session,
                  const absl::Status& why, Effects& effects);

  // delivery.cc
  void UpdateRoutes();
  void ChooseConnections(Call& call) const;
  void GiveUp(const std::shared_ptr<Call>& call, const absl::Status& why,
              absl::Duration now, Effects& effects);
  void Fill(const Call& call, const std::vector<uint32_t>& parcels,
            absl::Duration now, Effects& effects);
  void InheritCause(Call& call) const;
  void Settle(Call& call, uint32_t parcel);
  void Release(const std::shared_ptr<Call>& call, Effects& effects);
  void WakeBy(Call& call, absl::Duration time);
  void FinishIfDone(const std::shared_ptr<Call>& call, Effects& effects);

  const uint32_t transfer_threads_;
  BitGen jitter_;
  RetryBudget budget_;  // of all servers together
  std::shared_ptr<const ShardMap> map_;
  std::string startup_note_;
  bool shut_down_ = false;
  uint64_t last_number_ = 0;
  uint64_t last_flight_ = 0;
  // Memory of the three below: a new call takes the place of an old one.
  std::pmr::unsynchronized_pool_resource places_;
  std::pmr::map<uint64_t, std::shared_ptr<Call>> live_{&places_};  // by number
  std::pmr::map<uint64_t, std::shared_ptr<Call>> fillers_{&places_};
  std::pmr::set<std::pair<absl::Duration, uint64_t>> wake_{&places_};
  absl::flat_hash_map<uint64_t, Flight> flights_;
  // By address and connection. Of all servers that there ever were: requests
  // and calls refer to the addresses and loads.
  std::map<std::string, std::map<uint32_t, Loads>, std::less<>> loads_;
  // By shard, for ordinary and for transferred calls. Empty without a server.
  std::vector<std::array<Route, 2>> routes_;
  // Empty ones of requests that are written, for the next.
  std::vector<std::vector<Outgoing::Section>> spare_sections_;
  // Shards on which a push that others wait for has gone out, is settled, or
  // was given up in the queue.
  std::vector<std::pair<std::shared_ptr<Session>, ShardId>> moved_;
  DeliveryCounters counters_;
};

}  // namespace paramo::client
