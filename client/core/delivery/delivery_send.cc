// Delivery: numbers, grouping by server, headers.
#include <algorithm>
#include <utility>

#include "client/core/calls/refresh.h"
#include "client/core/delivery/delivery.h"
#include "client/core/delivery/returned_pulls.h"
#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"

namespace paramo::client {
namespace {

// A filler has no deadline of its own; one attempt may take this long.
constexpr absl::Duration kFillerTimeout = absl::Seconds(10);

// A shard without a server is looked at again this soon, map or no map.
constexpr absl::Duration kNoServerDelay = absl::Milliseconds(250);
constexpr absl::Duration kAskServersAfter = absl::Milliseconds(300);

// As many as are written at a time, nearly always.
constexpr size_t kSpareSectionsMax = 16;

// A request of this size ends with the sections of a shard, so that the server
// works on it while the next one is written.
constexpr size_t kRequestBytesEnough = size_t{1} << 20;

bool IsFull(const Outgoing& out, const Parcel& next) {
  const Parcel& last = out.call->parcels[out.sections.back().parcel];
  // Half of a step's bytes are room for refreshed rows, of which few arrive.
  const bool refreshes = last.is_pull && out.call->parts[last.part].refreshes;
  return out.bytes + next.bytes > kRequestBytesTarget ||
         out.sections.size() >= kSectionsMax ||
         (last.is_bundle() && last.shard != next.shard &&
          out.bytes >= kRequestBytesEnough * (refreshes ? 2 : 1));
}

// Whether parcel `index` is a pull that follows the last push of `out`. In
// another request it would wait for the response to that push.
bool FollowsItsPush(const Outgoing& out, uint32_t index) {
  const Call& call = *out.call;
  const uint32_t last = out.sections.back().parcel;
  return last + 1 == index && call.parcels[index].is_pull &&
         !call.parcels[last].is_pull &&
         call.parcels[last].shard == call.parcels[index].shard &&
         call.progress[index].state == ParcelState::kReady &&
         out.sections.size() < kSectionsMax;
}

}  // namespace

// The pushes of a new call wait for their numbers, behind those of earlier
// ones.
void Delivery::Admit(const std::shared_ptr<Call>& call) {
  for (uint32_t i = 0; i < call->parcels.size(); ++i) {
    Progress& progress = call->progress[i];
    if (!call->parcels[i].is_pull && progress.state == ParcelState::kReady) {
      progress.state = ParcelState::kQueued;
    }
  }
  auto& queue = call->session->queue();
  if (!queue.empty() || !TakeNumbers(*call)) queue.push_back(call);
}

// Numbers for the pushes of a call. All at once: a call whose shards have room
// at different times would go in parts, each a request, whose answers make room
// for smaller parts of the next. Only one that is bigger than the windows does.
// Returns whether it has them all.
bool Delivery::TakeNumbers(Call& call) {
  const auto wants = [&call](uint32_t i) {
    return call.progress[i].state == ParcelState::kQueued;
  };
  Session& session = *call.session;
  for (uint32_t i = 0; i < call.parcels.size(); ++i) {
    if (wants(i) && !session.MayTake(call.parcels[i].shard)) return false;
  }
  uint32_t unnumbered = 0;
  for (uint32_t i = 0; i < call.parcels.size(); ++i) {
    if (!wants(i)) continue;
    const ShardId shard = call.parcels[i].shard;
    if (session.MayTake(shard)) {
      call.progress[i].seq = session.Take(shard);
      call.progress[i].state = ParcelState::kReady;
    } else {
      ++unnumbered;
    }
  }
  call.colour = session.taken() + unnumbered;
  return unnumbered == 0;
}

// Sends what is ready of the call, then what had to follow it, and so on.
void Delivery::Dispatch(const std::shared_ptr<Call>& call, absl::Duration now,
                        Effects& effects) {
  if (map_ == nullptr) return;
  SendReady(call, now, effects);
  while (!moved_.empty()) {
    std::map<uint64_t, std::shared_ptr<Call>> followers;
    LetFollow(followers, now);
    for (const auto& [number, follower] : followers) {
      SendReady(follower, now, effects);
    }
  }
}

// Makes ready what waits on the shards of moved_ and may go now. All of it,
// before any of it is sent: what one answer lets go of a call is one request.
void Delivery::LetFollow(std::map<uint64_t, std::shared_ptr<Call>>& calls,
                         absl::Duration now) {
  const auto moved = std::exchange(moved_, {});
  for (const auto& [session, shard] : moved) {
    auto& kept_back = session->kept_back(shard);
    while (!kept_back.empty() &&
           !session->MustFollow(shard, kept_back.begin()->first)) {
      const QueuedPush push = kept_back.extract(kept_back.begin()).mapped();
      Progress& progress = push.call->progress[push.parcel];
      if (progress.state == ParcelState::kSettled) continue;  // gave up
      progress.state = ParcelState::kReady;
      calls.try_emplace(push.call->number, push.call);
    }
  }
  const Session* last = nullptr;
  for (const auto& [session, shard] : moved) {
    if (session.get() == std::exchange(last, session.get())) continue;
    auto& queue = session->queue();
    bool all = true;
    while (!queue.empty() && all) {
      const std::shared_ptr<Call> call = queue.front();
      if (call->deadline <= now) {  // Tick is about to give it up
        queue.pop_front();
        continue;
      }
      all = TakeNumbers(*call);
      calls.try_emplace(call->number, call);
      if (all) queue.pop_front();
    }
  }
}

// Whether a ready parcel may go out now; otherwise notes what it waits for.
bool Delivery::IsSendable(const std::shared_ptr<Call>& call, uint32_t index,
                          absl::Duration now, Effects& effects) {
  Progress& progress = call->progress[index];
  const ShardId shard = call->parcels[index].shard;
  if (progress.state != ParcelState::kReady) return false;
  if (map_->shard(shard).server_index == ShardMap::kNoServer) {
    // An ordinary failover ends before the servers are asked.
    const bool is_slow = now - call->start >= kAskServersAfter;
    effects.ask_servers |= is_slow && !call->filler;
    RetryLater(*call, index,
               absl::UnavailableError("no server holds the shard now" +
                                      (is_slow ? startup_note_ : "")),
               kNoServerDelay, /*wants_map=*/true, now);
    effects.refresh = true;
    return false;
  }
  if (FaultPointsAreOn() && progress.seq != 0 && shard % 2 == 1 &&
      IsFaultPointHeld("client.push.odd_shards")) {
    RetryLater(*call, index, absl::UnavailableError("a test holds the push"),
               kFaultPollPeriod, /*wants_map=*/false, now);
    return false;
  }
  if (progress.seq != 0 && call->session->MustFollow(shard, progress.seq)) {
    progress.state = ParcelState::kKeptBack;
    call->session->kept_back(shard)[progress.seq] = {call, index};
    return false;
  }
  if (call->filler || (progress.attempts > 0 && call->is_push)) return true;
  Load& load = (*RouteOf(*call, shard).loads)[call->is_push];
  if (load.HasRoom(*call, call->parcels[index].bytes)) return true;
  load.waiting.try_emplace(call->number, call);
  return false;
}

// Groups what is ready by connection, one request each; more when a request
// would exceed kRequestBytesTarget, which only the pull after its last push
// may.
void Delivery::SendReady(const std::shared_ptr<Call>& call, absl::Duration now,
                         Effects& effects) {
  // By connection, at most one unfinished each.
  absl::InlinedVector<Outgoing, kFewServers> requests;
  for (uint32_t i = 0; i < call->parcels.size(); ++i) {
    const Parcel& parcel = call->parcels[i];
    if (call->progress[i].state != ParcelState::kReady) continue;
    const uint32_t server = map_->shard(parcel.shard).server_index;
    const uint32_t connection = RouteOf(*call, parcel.shard).connection;
    auto out = std::ranges::find_if(requests, [&](const Outgoing& o) {
      return o.server == server && o.connection == connection;
    });
    const bool follows = out != requests.end() && FollowsItsPush(*out, i);
    if (!follows && !IsSendable(call, i, now, effects)) continue;
    if (!follows && out != requests.end() && IsFull(*out, parcel)) {
      Launch(std::move(*out), effects);
      requests.erase(out);
      out = requests.end();
      if (!IsSendable(call, i, now, effects)) continue;
    }
    const bool open = out != requests.end();
    if (parcel.is_pull && !MayPull(*call, i, open ? out->flight : 0)) {
      continue;
    }
    if (!open) {
      requests.push_back(NewRequest(call, parcel.shard, now));
      out = requests.end() - 1;
    }
    AddToRequest(call, i, *out);
  }
  for (Outgoing& out : requests) Launch(std::move(out), effects);
}

// The server has answered something: who waited for that may send more.
void Delivery::DispatchWaiting(Load& load, absl::Duration now,
                               Effects& effects) {
  while (!load.waiting.empty()) {
    const std::shared_ptr<Call> call = load.waiting.begin()->second;
    if (call->open > 0 && !load.HasRoom(*call, kSectionBytes)) return;
    load.waiting.erase(load.waiting.begin());
    if (call->open == 0) continue;
    Dispatch(call, now, effects);
    // There is too little room for the rest of it, so the others wait too.
    if (load.waiting.contains(call->number)) return;
  }
}

Outgoing Delivery::NewRequest(const std::shared_ptr<Call>& call,
                              ShardId shard, absl::Duration now) {
  const Route& route = RouteOf(*call, shard);
  Outgoing out;
  out.flight = ++last_flight_;
  out.call = call;
  out.server = map_->shard(shard).server_index;
  out.address = route.address;
  out.connection = route.connection;
  out.timeout = call->filler ? kFillerTimeout
                             : std::min(call->deadline - now,
                                        absl::Milliseconds(kDeadlineMaxMs));
  if (!spare_sections_.empty()) {
    out.sections = std::move(spare_sections_.back());
    spare_sections_.pop_back();
  }
  return out;
}

bool Delivery::BeginWriting(const Outgoing& out, absl::Duration now,
                            Effects& effects) {
  const auto is_wanted = [&out](const Outgoing::Section& section) {
    const Progress& progress = out.call->progress[section.parcel];
    return progress.state == ParcelState::kInFlight &&
           progress.flight == out.flight;
  };
  if (std::ranges::all_of(out.sections, is_wanted)) {
    ++out.call->busy;
    return true;
  }
  OnFailure(out.flight, absl::AbortedError("the shard map has changed"),
            /*never_sent=*/true, now, effects);
  return false;
}

void Delivery::OnSent(uint64_t flight, size_t shared_bytes, absl::Duration now,
                      Effects& effects) {
  const auto found = flights_.find(flight);
  if (found == flights_.end()) return;
  Load& load = *found->second.load;
  load.shared_bytes = shared_bytes;
  load.unsent -= std::exchange(found->second.is_unsent, false) ? 1 : 0;
  DispatchWaiting(load, now, effects);
}

void Delivery::OnWritten(Outgoing out, Effects& effects) {
  if (spare_sections_.size() < kSpareSectionsMax) {
    out.sections.clear();
    spare_sections_.push_back(std::move(out.sections));
  }
  Release(out.call, effects);
}

// A pull of a PushPull must see the pushes of its shard: it goes with them in
// one request (`flight`), or after they are settled.
bool Delivery::MayPull(const Call& call, uint32_t pull, uint64_t flight) {
  if (!call.is_push) return true;
  const ShardId shard = call.parcels[pull].shard;
  for (uint32_t i = pull; i-- > 0 && call.parcels[i].shard == shard;) {
    if (call.parcels[i].is_pull) continue;
    const Progress& push = call.progress[i];
    const bool together = push.state == ParcelState::kInFlight && flight != 0 &&
                          push.flight == flight;
    if (push.state != ParcelState::kSettled && !together) return false;
  }
  return true;
}

void Delivery::AddToRequest(const std::shared_ptr<Call>& call, uint32_t parcel,
                            Outgoing& out) {
  Progress& progress = call->progress[parcel];
  const ShardId shard = call->parcels[parcel].shard;
  if (progress.attempts++ > 0) ++counters_.retries;
  progress.state = ParcelState::kInFlight;
  progress.flight = out.flight;
  progress.epoch = map_->shard(shard).epoch;
  progress.endpoint = out.address;
  if (progress.seq != 0) {
    progress.lowest = call->session->lowest(shard);
    call->session->SetUnsent(shard, progress.seq, false);
    if (!call->session->kept_back(shard).empty()) {
      moved_.emplace_back(call->session, shard);
    }
  }
  progress.floor_epoch = progress.floor_lsn = 0;
  // Positions of another history mean nothing in this one.
  if (call->session != nullptr &&
      call->session->history(shard) == map_->shard(shard).history) {
    progress.floor_epoch = call->session->floor_epoch(shard);
    progress.floor_lsn = call->session->floor_lsn(shard);
  }
  progress.refresh_base = RefreshBase(*call, call->parcels[parcel], *map_);
  out.sections.push_back({parcel, MakeHeader(*call, parcel)});
  out.bytes += call->parcels[parcel].bytes;
}

wire::SectionHeader Delivery::MakeHeader(const Call& call,
                                         uint32_t index) const {
  const Parcel& parcel = call.parcels[index];
  const Progress& progress = call.progress[index];
  const ShardLocation& location = map_->shard(parcel.shard);
  wire::SectionHeader header;
  header.shard = parcel.shard;
  // The primary accepts every epoch of its term that it knows. It may learn of
  // a newer one after this client does.
  header.epoch = location.term != 0 ? location.term : location.epoch;
  header.history = location.history;
  if (call.session != nullptr) {
    header.session = call.session->id();
    header.session_epoch = call.session->epoch();
  }
  header.seq = progress.seq;
  header.colour = call.colour;
  header.clock = parcel.is_pull ? call.pull_clock : call.clock;
  header.examples = call.examples;
  // An end of clock without rows names a table too, when the call has one.
  header.flags = parcel.end_of_clock ? wire::kFlagEndOfClock : 0;
  if (call.is_admitted && !parcel.is_pull) header.flags |= wire::kFlagAdmitted;
  if (call.pulled_ahead) header.flags |= wire::kFlagPulledAhead;
  if (parcel.is_bundle()) {
    header.codec = wire::kBundleCodec;
  } else if (!call.parts.empty()) {
    const bool empty = parcel.part == Parcel::kNoPart;
    const Part& part = call.parts[empty ? 0 : parcel.part];
    header.table = part.handle->info.id;
    header.table_version =
        part.handle->version->load(std::memory_order_relaxed);
    if (!empty && !part.pulled.empty()) header.flags |= wire::kFlagWithPulled;
    if (!empty && part.initial) header.flags |= wire::kFlagInitial;
    if (part.handle->is_metadata) header.flags |= wire::kFlagMetadata;
    if (!empty) header.codec = part.codec->id | part.form.bits();
  }
  header.data_position = call.data_position;
  if (progress.refresh_base.has_value()) {
    header.flags |= wire::kFlagRefresh;
    header.seq = location.epoch;
    header.data_position = *progress.refresh_base;
  }
  header.floor_epoch = progress.floor_epoch;
  header.floor_lsn = progress.floor_lsn;
  return header;
}

void Delivery::Launch(Outgoing out, Effects& effects) {
  const Call& call = *out.call;
  if (call.is_push) ReturnPullsWithPushes(out);
  Flight flight;
  flight.call = out.call;
  for (const Outgoing::Section& section : out.sections) {
    flight.parcels.push_back(section.parcel);
    if (call.filler || call.progress[section.parcel].attempts > 1) continue;
    if (!call.parcels[section.parcel].is_pull) {
      ++counters_.push_sections;
    } else if (!section.returned) {
      ++counters_.pull_sections;
    }
  }
  flight.address = out.address;
  flight.bytes = out.bytes;
  const ShardId shard = out.sections.front().header.shard;
  Load& load = (*RouteOf(call, shard).loads)[call.is_push];
  flight.load = &load;
  flight.is_unsent = out.connection != kOrdinaryConnection;
  ++load.requests;
  load.bytes += out.bytes;
  if (flight.is_unsent) {
    ++load.unsent;
  } else {
    ++out.call->busy;
  }
  flights_.emplace(out.flight, std::move(flight));
  ++counters_.requests;
  effects.send.push_back(std::move(out));
}

}  // namespace paramo::client
