// The life of a call: start, time, end. Sending: delivery_send.cc; answers:
// delivery_reply.cc.
#include "client/core/delivery/delivery.h"

#include <algorithm>

#include "client/core/calls/errors.h"
#include "common/base/check.h"

namespace paramo::client {
namespace {

// A call that has waited this long says for what, and again as often.
constexpr absl::Duration kLogAfter = absl::Seconds(5);
constexpr absl::Duration kLogEvery = absl::Seconds(10);

bool IsLargePush(const Call& call) {
  return call.is_push && call.session != nullptr &&
         call.bytes >= kLargeCallBytes;
}

}  // namespace

void Delivery::Start(std::shared_ptr<Call> call, absl::Duration now,
                     Effects& effects) {
  call->number = ++last_number_;
  call->open = call->parcels.size();
  call->progress.resize(call->parcels.size());
  if (!call->filler) ++counters_.calls;
  call->next_log = call->filler ? absl::InfiniteDuration() : now + kLogAfter;
  (call->filler ? fillers_ : live_).emplace(call->number, call);
  WakeBy(*call, std::min(call->deadline, call->next_log));
  ChooseConnections(*call);
  if (shut_down_) {
    GiveUp(call, absl::CancelledError("the cluster handle is being destroyed"),
           now, effects);
    return;
  }
  if (call->session != nullptr && !call->session->over().ok()) {
    for (uint32_t i = 0; i < call->parcels.size(); ++i) {
      if (!call->parcels[i].is_pull) {
        FailParcel(call, i, call->session->over());
      }
    }
  }
  if (call->session != nullptr && call->is_push && !call->filler) Admit(call);
  Dispatch(call, now, effects);
  FinishIfDone(call, effects);
}

void Delivery::ChooseConnections(Call& call) const {
  if (IsLargePush(call)) ++call.session->large_pushes();
  const bool follows = call.is_push && !call.filler &&
                       call.session != nullptr &&
                       call.session->large_pushes() > 0;
  call.is_transferred =
      transfer_threads_ > 0 && (call.bytes >= kLargeCallBytes || follows);
}

// The servers share the threads, and a server's shards take turns on its
// connections.
void Delivery::UpdateRoutes() {
  std::vector<uint32_t> shards(map_->servers().size());
  std::vector<uint32_t> ranks(map_->shard_count());
  uint32_t servers = 0;
  for (ShardId shard = 0; shard < ranks.size(); ++shard) {
    const uint32_t server = map_->shard(shard).server_index;
    if (server == ShardMap::kNoServer) continue;
    ranks[shard] = shards[server]++;
    servers += ranks[shard] == 0 ? 1 : 0;
  }
  routes_.assign(ranks.size(), {});
  for (ShardId shard = 0; shard < ranks.size(); ++shard) {
    if (map_->shard(shard).server_index == ShardMap::kNoServer) continue;
    auto& [address, loads] =
        *loads_.try_emplace(std::string(map_->address(shard))).first;
    routes_[shard][0] = {address, kOrdinaryConnection,
                         &loads[kOrdinaryConnection]};
    if (transfer_threads_ == 0) continue;
    const uint32_t transfers = (transfer_threads_ + servers - 1) / servers;
    const uint32_t connection = 1 + ranks[shard] % transfers;
    routes_[shard][1] = {address, connection, &loads[connection]};
    for (Load& load : loads[connection]) load.transfers = transfers;
  }
}

void Delivery::OnMap(std::shared_ptr<const ShardMap> map, absl::Duration now,
                     Effects& effects) {
  if (map_ != nullptr && map->version() <= map_->version()) return;
  map_ = std::move(map);
  UpdateRoutes();
  std::vector<std::shared_ptr<Call>> calls;
  for (const auto& [number, call] : live_) calls.push_back(call);
  for (const auto& [number, call] : fillers_) calls.push_back(call);
  for (const std::shared_ptr<Call>& call : calls) {
    for (uint32_t i = 0; i < call->parcels.size(); ++i) {
      Progress& progress = call->progress[i];
      const ShardLocation& shard = map_->shard(call->parcels[i].shard);
      if (progress.state == ParcelState::kWaiting && progress.wants_map) {
        progress.state = ParcelState::kReady;
      } else if (progress.state == ParcelState::kInFlight &&
                 (progress.epoch < shard.term || shard.server == 0)) {
        // Whoever was asked is no longer in charge, and may be gone for good:
        // do not wait for its answer.
        progress.state = ParcelState::kReady;
        progress.left = true;
        progress.flight = 0;
        if (progress.seq != 0) {
          call->session->SetUnsent(call->parcels[i].shard, progress.seq, true);
        }
      }
    }
  }
  for (const std::shared_ptr<Call>& call : calls) {
    Dispatch(call, now, effects);
  }
}

void Delivery::Release(const std::shared_ptr<Call>& call, Effects& effects) {
  PARAMO_CHECK(call->busy > 0);
  --call->busy;
  FinishIfDone(call, effects);
}

// ---- Time -------------------------------------------------------------------

void Delivery::Tick(absl::Duration now, Effects& effects) {
  while (!wake_.empty() && wake_.begin()->first <= now) {
    const uint64_t number = wake_.begin()->second;
    auto found = live_.find(number);
    const std::shared_ptr<Call> call =
        found != live_.end() ? found->second : fillers_.at(number);
    wake_.erase(wake_.begin());
    call->wake = absl::InfiniteDuration();
    if (now >= call->deadline) {
      InheritCause(*call);
      GiveUp(call, TimeoutError(*call, now, map_.get()), now, effects);
      continue;
    }
    if (now >= call->next_log) {
      if (call->is_push || !call->session || !call->session->awaits_peers()) {
        effects.log.push_back(DescribeWait(*call, now, map_.get()));
      }
      call->next_log = now + kLogEvery;
      effects.refresh = true;  // a stalled server passes on no newer map
    }
    WakeBy(*call, std::min(call->deadline, call->next_log));
    for (Progress& progress : call->progress) {
      if (progress.state != ParcelState::kWaiting) continue;
      if (progress.due <= now) {
        progress.state = ParcelState::kReady;
      } else {
        WakeBy(*call, progress.due);
      }
    }
    Dispatch(call, now, effects);
  }
}

// A push that was never refused itself may have waited behind one that was.
void Delivery::InheritCause(Call& call) const {
  if (!call.is_push || CauseOf(call) != nullptr) return;
  for (const auto* calls : {&live_, &fillers_}) {
    const auto earlier = std::ranges::find_if(*calls, [&](const auto& entry) {
      return entry.second->is_push && entry.second->session == call.session;
    });
    const absl::Status* cause =
        earlier == calls->end() ? nullptr : CauseOf(*earlier->second);
    if (cause == nullptr) continue;
    for (Progress& progress : call.progress) progress.cause = *cause;
    return;
  }
}

std::string Delivery::DescribeOldest(absl::Duration now) const {
  return DescribeWait(*live_.begin()->second, now, map_.get());
}

absl::Duration Delivery::NextWake() const {
  return wake_.empty() ? absl::InfiniteDuration() : wake_.begin()->first;
}

// Has Tick look at the call then, or before.
void Delivery::WakeBy(Call& call, absl::Duration time) {
  if (time >= call.wake) return;
  wake_.erase({call.wake, call.number});
  call.wake = time;
  wake_.insert({call.wake, call.number});
}

// ---- The end ----------------------------------------------------------------

void Delivery::GiveUp(const std::shared_ptr<Call>& call,
                      const absl::Status& why, absl::Duration now,
                      Effects& effects) {
  std::vector<uint32_t> unsettled;
  for (uint32_t i = 0; i < call->parcels.size(); ++i) {
    Progress& progress = call->progress[i];
    if (progress.state == ParcelState::kSettled) continue;
    progress.left |= progress.state == ParcelState::kInFlight ||
                     progress.state == ParcelState::kAnswering;
    if (progress.seq != 0) unsettled.push_back(i);
    if (progress.state == ParcelState::kQueued) {
      moved_.emplace_back(call->session, call->parcels[i].shard);
    }
    progress.error = why;
    Settle(*call, i);
  }
  if (!call->filler && !shut_down_) {
    Fill(*call, unsettled, now, effects);
    Dispatch(call, now, effects);  // what was queued behind it may go
  }
  FinishIfDone(call, effects);
}

void Delivery::Fill(const Call& call, const std::vector<uint32_t>& parcels,
                    absl::Duration now, Effects& effects) {
  if (parcels.empty() || !call.session->over().ok()) return;
  auto filler = std::make_shared<Call>();
  filler->filler = true;
  filler->is_push = true;
  filler->session = call.session;
  filler->clock = call.clock;
  filler->colour = call.colour;
  filler->start = now;
  filler->deadline = absl::InfiniteDuration();
  for (uint32_t i : parcels) {
    Parcel parcel;  // no keys
    parcel.part = call.parcels[i].part;
    parcel.shard = call.parcels[i].shard;
    parcel.bytes = call.parcels[i].bytes;
    if (parcel.part != Parcel::kNoPart) {
      // What its header tells, without the caller's memory.
      const Part& of = call.parts[parcel.part];
      parcel.part = static_cast<uint32_t>(filler->parts.size());
      Part& part = filler->parts.emplace_back();
      part.handle = of.handle;
      part.pulled = of.pulled;
      part.initial = of.initial;
      part.codec = of.codec;
    }
    filler->parcels.push_back(parcel);
    Progress progress;
    progress.seq = call.progress[i].seq;
    progress.left = true;
    progress.cause = call.progress[i].cause;
    filler->progress.push_back(progress);
  }
  Start(std::move(filler), now, effects);
}

std::shared_ptr<Call> Delivery::Find(uint64_t number) const {
  const auto found = live_.find(number);
  return found == live_.end() ? nullptr : found->second;
}

std::vector<std::shared_ptr<Call>> Delivery::ListCalls() const {
  std::vector<std::shared_ptr<Call>> calls;
  calls.reserve(live_.size());
  for (const auto& [number, call] : live_) calls.push_back(call);
  return calls;
}

void Delivery::Cancel(const std::shared_ptr<Call>& call,
                      const absl::Status& why, absl::Duration now,
                      Effects& effects) {
  if (call->open > 0) GiveUp(call, why, now, effects);
}

void Delivery::Shutdown(Effects& effects) {
  shut_down_ = true;
  const absl::Status why =
      absl::CancelledError("the cluster handle is being destroyed");
  std::vector<std::shared_ptr<Call>> calls = ListCalls();
  for (const auto& [number, call] : fillers_) calls.push_back(call);
  for (const std::shared_ptr<Call>& call : calls) {
    if (call->session != nullptr) call->session->End(why);
    // If a thread is still in the call's memory, Release will finish it.
    GiveUp(call, why, absl::ZeroDuration(), effects);
  }
  // Calls refer to the owner of this object through their tables.
  flights_.clear();
  moved_.clear();
  for (auto& [address, connections] : loads_) {
    for (auto& [connection, loads] : connections) {
      for (Load& load : loads) load.waiting.clear();
    }
  }
}

void Delivery::Settle(Call& call, uint32_t parcel) {
  PARAMO_CHECK(call.progress[parcel].state != ParcelState::kSettled);
  call.progress[parcel].state = ParcelState::kSettled;
  --call.open;
}

void Delivery::FinishIfDone(const std::shared_ptr<Call>& call,
                            Effects& effects) {
  if (call->open > 0) return;
  wake_.erase({call->wake, call->number});
  if (call->busy > 0) return;
  const bool was_live = (call->filler ? fillers_ : live_).erase(call->number);
  if (was_live && IsLargePush(*call)) --call->session->large_pushes();
  effects.done.push_back(call);
}

}  // namespace paramo::client
