#include "client/gossip/roster.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/link/transfer.h"

namespace paramo::gossip {
namespace {

// A sender is at most one cycle of the graph ahead, so two would be enough.
constexpr size_t kSharesMax = 4;
constexpr size_t kRememberedMax = 2 * kGossipPeersMax;
constexpr absl::Duration kLogInterval = absl::Seconds(10);

}  // namespace

void Roster::Publish(const Message& own, const Addresses& targets, Kind kind) {
  MutexLock lock(mu_);
  const bool announce =
      own.header.phase != own_.header.phase ||
      (options_.asynchronous && own.header.view != own_.header.view);
  own_ = own;
  for (auto& [address, peer] : peers_) {
    const bool awaited = peer.waiting && own.header.round >= peer.last.round;
    if (awaited) peer.waiting = false;
    if (std::ranges::contains(targets, address)) {
      peer.has_share = true;
      Tell(address, kind);
    } else if (awaited || announce) {
      Tell(address, Kind::kHeartbeat);
    }
    if (options_.asynchronous) continue;
    std::erase_if(peer.shares, [&](const Message& share) {
      return share.header.round < own.header.round;
    });
  }
}

absl::StatusOr<std::optional<std::string>> Roster::AwaitGroup() {
  const absl::Duration deadline =
      clock_.Now() + absl::FromChrono(options_.timeout);
  std::map<absl::Duration, std::string> seniors;
  absl::Status refusal;
  const auto formed = [&] {
    mu_.AssertHeld();
    size_t size = 1;
    for (const auto& [address, peer] : peers_) {
      if (peer.state != Peer::kLive) continue;
      ++size;
      // A peer may have started with a member that this one never reaches.
      const bool overdue = peer.last.phase != Phase::kJoining &&
                           clock_.Now() - peer.progressed_at >
                               absl::FromChrono(options_.failure_timeout);
      if (peer.senior || overdue) seniors[peer.connected_at] = address;
    }
    if (size >= options_.size || !seniors.empty()) return true;
    for (const std::string& seed : options_.seeds) {
      const absl::Status& error = dial_errors_[seed];
      if (absl::IsFailedPrecondition(error) ||
          absl::IsPermissionDenied(error)) {
        refusal = Annotate(error, "seed " + seed);
      }
    }
    return !refusal.ok();
  };
  for (bool done = false; !done;) {
    const absl::Duration until =
        std::min(deadline, clock_.Now() + kLogInterval);
    PARAMO_RETURN_IF_ERROR(
        Await([&] { return (done = formed()) || clock_.Now() >= until; }));
    if (done) break;
    if (until == deadline) return absl::DeadlineExceededError(DescribeWait());
    Log(DescribeWait());
  }
  PARAMO_RETURN_IF_ERROR(refusal);
  if (seniors.empty()) return std::optional<std::string>();
  return seniors.begin()->second;  // the first contact is normally a seed
}

absl::Status Roster::AwaitPhase(Phase phase) {
  for (const std::string& address : Describe().peers) {
    PARAMO_RETURN_IF_ERROR(AwaitPeer(
        address, [&](const Peer& peer) { return peer.last.phase >= phase; }));
  }
  return absl::OkStatus();
}

std::pair<std::string, Header> Roster::FindLeader() const {
  MutexLock lock(mu_);
  std::pair leader(network_.address(), own_.header);
  auto& [first, best] = leader;
  for (const auto& [address, peer] : peers_) {
    if (peer.state == Peer::kLive &&
        std::tie(peer.last.step, peer.last.weight, first) >
            std::tie(best.step, best.weight, address)) {
      leader = {address, peer.last};
    }
  }
  return leader;
}

absl::StatusOr<std::optional<Message>> Roster::Fetch(const std::string& peer,
                                                     Kind kind) {
  std::optional<Message> model;
  bool first = true;
  PARAMO_RETURN_IF_ERROR(AwaitPeer(peer, [&](Peer& source) {
    mu_.AssertHeld();
    // An abandoned call may have left an outdated model.
    if (std::exchange(first, false)) source.fetched.reset();
    model = std::exchange(source.fetched, std::nullopt);
    if (model && model->header.kind != kind) model.reset();
    if (!model && !std::exchange(source.fetching, true)) {
      Tell(peer, kind == Kind::kModel ? Kind::kFetch : Kind::kFetchConstants);
    }
    return model.has_value();
  }));
  return model;
}

Roster::Addresses Roster::Participants(uint64_t round) const {
  MutexLock lock(mu_);
  Addresses addresses = {network_.address()};
  for (const auto& [address, peer] : peers_) {
    if (peer.mixing() || (!options_.asynchronous && peer.last.round >= round)) {
      addresses.push_back(address);
    }
  }
  std::ranges::sort(addresses);
  return addresses;
}

bool Roster::Disputes(uint64_t view) const {
  MutexLock lock(mu_);
  return std::ranges::any_of(peers_, [view](const auto& one) {
    const Peer& peer = one.second;
    return peer.mixing() && peer.last.view != 0 && peer.last.view != view;
  });
}

absl::StatusOr<Message> Roster::AwaitShare(const std::string& peer) {
  Message result;
  bool asked = false;
  PARAMO_RETURN_IF_ERROR(AwaitPeer(peer, [&](Peer& source) {
    mu_.AssertHeld();
    const uint64_t round = own_.header.round;
    if (source.mixing() && source.last.round < round) {
      // If its graph differs from ours, it would not tell us of its own accord.
      if (!std::exchange(asked, true)) Tell(peer, Kind::kWaiting);
      return false;
    }
    result.header = source.last;
    for (const Message& share : source.shares) {
      if (share.header.round == round) result = share;
    }
    return true;
  }));
  return result;
}

bool Roster::CanPush(const std::string& peer) const {
  MutexLock lock(mu_);
  const auto found = peers_.find(peer);
  return found != peers_.end() && !found->second.has_share;
}

std::vector<Message> Roster::TakeShares() {
  MutexLock lock(mu_);
  std::vector<Message> shares;
  for (auto& [address, peer] : peers_) {
    if (peer.shares.empty()) continue;
    shares.push_back(std::move(peer.shares.front()));
    peer.shares.pop_front();
    Tell(address, Kind::kTaken);
  }
  return shares;
}

GossipState Roster::Describe() const {
  MutexLock lock(mu_);
  GossipState state;
  for (const auto& [address, peer] : peers_) {
    if (peer.state == Peer::kLost) state.unreachable.push_back(address);
    if (peer.state != Peer::kLive) continue;
    state.peers.push_back(address);
    if (address < network_.address()) ++state.rank;
  }
  state.peers.insert(state.peers.begin() + state.rank, network_.address());
  state.step = own_.header.step;
  return state;
}

void Roster::OnHeartbeatDue(const std::string& peer) {
  MutexLock lock(mu_);
  Tell(peer, Kind::kHeartbeat);
  if (own_.header.phase != Phase::kMixing) return;
  Message message = {.header = own_.header, .lines = {pace_.pace().ToLine()}};
  message.header.kind = Kind::kAddresses;
  network_.Send(peer, std::move(message));
}

void Roster::OnMessage(const std::string& peer, Message message) {
  std::string line;
  {
    MutexLock lock(mu_);
    line = Admit(peer, message.header);
    Record(peer, std::move(message));
  }
  changed_.NotifyAll();
  Log(line);
}

void Roster::OnLost(const std::string& peer, const absl::Status& cause) {
  {
    MutexLock lock(mu_);
    const auto found = peers_.find(peer);
    if (found == peers_.end() || !found->second.connected()) return;
    found->second.state = absl::IsCancelled(cause) ? Peer::kLeft : Peer::kLost;
  }
  changed_.NotifyAll();
  if (absl::IsCancelled(cause)) return;
  Log(absl::StrCat(
      absl::IsDeadlineExceeded(cause) ? "partition: cannot reach" : "lost",
      " peer ", peer, " (", cause.message(), "); continuing in a group of ",
      Describe().peers.size()));
}

void Roster::OnDialFailed(const std::string& address,
                          const absl::Status& cause) {
  MutexLock lock(mu_);
  if (dial_errors_.size() > kRememberedMax) dial_errors_.clear();
  dial_errors_[address] = absl::IsAlreadyExists(cause) ? absl::Status() : cause;
}

std::string Roster::Admit(const std::string& address, const Header& header) {
  const auto [at, added] = peers_.try_emplace(address);
  Peer& peer = at->second;
  if (!added && peer.connected()) return "";
  const bool was_lost = std::exchange(peer, {}).state == Peer::kLost;
  peer.senior = header.phase != Phase::kJoining;
  peer.connected_at = clock_.Now();
  dial_errors_.erase(address);
  if (peers_.size() > kRememberedMax) {
    std::erase_if(peers_, [](auto& one) { return !one.second.connected(); });
  }
  // This peer's phase may have changed since the first heartbeat.
  Tell(address, Kind::kHeartbeat);
  return was_lost && peer.senior
             ? "partition healed: peer " + address + " is reachable again"
             : "";
}

void Roster::Record(const std::string& address, Message message) {
  Peer& peer = peers_.at(address);
  const Header header = message.header;
  if (header.round != peer.last.round || header.phase != peer.last.phase) {
    peer.progressed_at = clock_.Now();
    peer.state = Peer::kLive;
  }
  peer.last = header;
  switch (header.kind) {
    case Kind::kAddresses:
      peer.pace = Pace::Parse(message.lines.at(0));
      break;
    case Kind::kWaiting:
      peer.waiting = own_.header.round < header.round;
      if (!peer.waiting) Tell(address, Kind::kHeartbeat);
      break;
    case Kind::kShare:
    case Kind::kOffer:
      peer.shares.push_back(std::move(message));
      if (peer.shares.size() > kSharesMax) peer.shares.pop_front();
      break;
    case Kind::kTaken:
      peer.has_share = false;
      break;
    case Kind::kFetch:
      Tell(address, Kind::kModel);
      break;
    case Kind::kFetchConstants:
      Tell(address, Kind::kConstants);
      break;
    case Kind::kModel:
    case Kind::kConstants:
      if (std::exchange(peer.fetching, false))
        peer.fetched = std::move(message);
      break;
    default:
      break;
  }
}

// Holding the lock ensures that no message of a round overtakes its share.
void Roster::Tell(const std::string& peer, Kind kind) {
  Message message = {own_.header};
  message.header.kind = kind;
  if (kind == Kind::kShare || kind == Kind::kModel || kind == Kind::kOffer) {
    message.model = own_.model;
  }
  if (kind == Kind::kConstants) message.model = own_.constants;
  network_.Send(peer, std::move(message));
}

std::string Roster::DescribeWait() const {
  const Addresses found = Describe().peers;
  std::string text =
      absl::StrCat(network_.address(), " has found ", found.size(), " of ",
                   options_.size, " peers");
  MutexLock lock(mu_);
  for (const auto& [address, error] : dial_errors_) {
    if (error.ok() || std::ranges::binary_search(found, address)) continue;
    absl::StrAppend(&text, "; ", address, ": ", error.message());
    if (absl::StrContains(error.message(), "closed") ||
        absl::StrContains(error.message(), "reset")) {
      text += " (it may require TLS with a trainer certificate for this group)";
    }
  }
  return text;
}

absl::Status Roster::Await(absl::FunctionRef<bool()> done) {
  do {
    WatchPace();
    const absl::Duration until = clock_.Now() + link::kCheckInterval;
    MutexLock lock(mu_);
    while (clock_.Now() < until) {
      if (done()) return absl::OkStatus();
      changed_.WaitFor(mu_, until - clock_.Now());
    }
  } while (!options_.interrupted || !options_.interrupted());
  return absl::CancelledError("interrupted");
}

absl::Status Roster::AwaitPeer(const std::string& address,
                               absl::FunctionRef<bool(Peer&)> done) {
  const absl::Duration start = clock_.Now();
  const absl::Duration timeout = absl::FromChrono(options_.timeout);
  std::string line;
  {
    MutexLock lock(mu_);
    pace_.BeginWait(own_.header.round, start);
  }
  absl::Status status = Await([&] {
    mu_.AssertHeld();
    const auto found = peers_.find(address);
    if (found == peers_.end()) return true;
    Peer& peer = found->second;
    if (done(peer) || peer.state != Peer::kLive) return true;
    if (clock_.Now() - std::max(start, peer.progressed_at) < timeout) {
      return false;
    }
    peer.state = Peer::kStalled;
    peer.fetching = false;
    line =
        absl::StrCat("peer ", address, " has made no progress for ",
                     absl::FormatDuration(timeout), "; continuing without it");
    return true;
  });
  {
    MutexLock lock(mu_);
    pace_.EndWait(clock_.Now());
  }
  Log(line);
  return status;
}

void Roster::WatchPace() {
  std::string line;
  {
    MutexLock lock(mu_);
    const absl::Duration now = clock_.Now();
    if (own_.header.phase == Phase::kJoining || !pace_.IsDue(now)) return;
    std::vector<PaceWatch::Peer> mixing;
    for (const auto& [address, peer] : peers_) {
      if (!peer.mixing()) continue;
      mixing.push_back(
          {address, peer.pace, peer.last.round, peer.progressed_at});
    }
    line = pace_.Check(mixing, now);
  }
  Log(line);
}

void Roster::Log(const std::string& line) const {
  if (options_.log && !line.empty()) options_.log(line);
}

}  // namespace paramo::gossip
