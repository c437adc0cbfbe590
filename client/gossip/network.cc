#include "client/gossip/network.h"

#include <pthread.h>
#include <sys/eventfd.h>

#include <algorithm>
#include <set>

#include "absl/strings/escaping.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "client/gossip/pace_watch.h"
#include "common/base/signature.h"
#include "common/base/status.h"
#include "paramo/gossip.h"

namespace paramo::gossip {
namespace {

constexpr int kTickMs = 20;
constexpr int kAcceptsPerPoll = 32;
constexpr int kHeartbeatsPerTimeout = 8;
// Beyond this, the oldest caller that has not greeted is dropped.
constexpr ptrdiff_t kStrangersMax = kGossipPeersMax;
constexpr size_t kSignatureLinesMax = 4096;  // at most 2 MiB

// The start of a signature, in the form that a connection accepts.
std::vector<std::string> PrintableLines(const std::string& signature) {
  std::vector<std::string> lines;
  for (const auto line : absl::StrSplit(signature, '\n', absl::SkipEmpty())) {
    if (lines.size() == kSignatureLinesMax) break;
    lines.push_back(
        absl::CHexEscape(line).substr(0, Connection::kLineBytesMax - 1));
  }
  return lines;
}

}  // namespace

Network::Network(Options options, link::Endpoint endpoint, Descriptor wake,
                 const Clock& clock)
    : options_(std::move(options)),
      wake_(std::move(wake)),
      clock_(clock),
      endpoint_(std::move(endpoint)),
      book_(options_.seeds) {}

void Network::Start(Listener& listener) {
  if (thread_.joinable()) return;
  listener_ = &listener;
  thread_ = std::thread([this] { Run(); });
}

void Network::Stop() {
  stopping_ = true;
  if (thread_.joinable()) thread_.join();
}

void Network::Send(const std::string& peer, Message message) {
  {
    MutexLock lock(mu_);
    outbox_.emplace_back(peer, std::move(message));
  }
  ::eventfd_write(wake_.get(), 1);
}

void Network::Run() {
  ::pthread_setname_np(::pthread_self(), "gossip");
  while (!stopping_) {
    if (clock_.Now() - ticked_at_ >= absl::Milliseconds(kTickMs)) Tick();
    DrainOutbox();
    ServeAll();
    Poll(/*accept=*/!accept_failed_);
  }
  // Slower peers need this one's last round to build their graphs.
  for (const auto& peer : peers_) listener_->OnHeartbeatDue(peer.first);
  // Each peer closes when it reads kLeave. Closing first could reset the
  // connection and discard the last shares.
  DrainOutbox();
  channels_.remove_if([](const Channel& one) { return one.peer.empty(); });
  for (Channel& channel : channels_) Queue(channel, {{.kind = Kind::kLeave}});
  const absl::Duration deadline = clock_.Now() + options_.failure_timeout;
  while (!channels_.empty() && clock_.Now() < deadline) {
    Poll(/*accept=*/false);
    ServeAll();
  }
}

void Network::DrainOutbox() {
  MutexLock lock(mu_);
  for (auto& [peer, message] : outbox_) {
    const auto found = peers_.find(peer);
    if (found != peers_.end()) Queue(*found->second, std::move(message));
  }
  outbox_.clear();
}

void Network::Queue(Channel& channel, Message message) {
  channel.connection->Queue(std::move(message));
  channel.ready = true;
}

void Network::Tick() {
  ticked_at_ = clock_.Now();
  accept_failed_ = false;
  Dial();
  if (ticked_at_ - heartbeat_at_ <
      options_.failure_timeout / kHeartbeatsPerTimeout) {
    return;
  }
  heartbeat_at_ = ticked_at_;
  for (Channel& channel : channels_) {
    channel.ready = true;  // Serve checks for silence
    if (!channel.peer.empty()) listener_->OnHeartbeatDue(channel.peer);
  }
}

void Network::Dial() {
  std::set<std::string> busy = {address()};
  for (auto at = dialing_.begin(); at != dialing_.end();) {
    auto& [dialed, future] = *at;
    busy.insert(dialed);
    if (future.wait_for(std::chrono::seconds(0)) ==
        std::future_status::timeout) {
      ++at;
      continue;
    }
    if (auto link = future.get(); link.ok()) {
      Open(*std::move(link), dialed);
    } else {
      listener_->OnDialFailed(dialed, link.status());
    }
    at = dialing_.erase(at);
  }
  for (const Channel& one : channels_) busy.insert({one.peer, one.dialed});
  busy.erase("");
  for (const std::string& due : book_.TakeDue(clock_.Now(), busy)) {
    const bool numeric =
        due[0] == '[' ||
        due.find_first_not_of("0123456789.:") == std::string::npos;
    dialing_[due] =
        std::async(numeric ? std::launch::deferred : std::launch::async,
                   [this, due] { return endpoint_.Connect(due); });
  }
}

void Network::Open(std::unique_ptr<link::Link> link,
                   const std::string& dialed) {
  channels_.push_back(
      {std::make_unique<Connection>(std::move(link), options_.elements,
                                    options_.constants),
       dialed, clock_.Now()});
  Queue(channels_.back(), {.header = {.kind = Kind::kHello},
                           .lines = {address(), dialed, options_.settings}});
  const auto is_stranger = [](const Channel& one) {
    return one.peer.empty() && one.dialed.empty();
  };
  if (std::ranges::count_if(channels_, is_stranger) > kStrangersMax) {
    channels_.erase(std::ranges::find_if(channels_, is_stranger));
  }
}

void Network::ServeAll() {
  for (auto at = channels_.begin(); at != channels_.end();) {
    const absl::Status status = at->ready ? Serve(*at) : absl::OkStatus();
    if (status.ok()) {
      ++at;
      continue;
    }
    if (peers_.erase(at->peer) > 0) {
      if (!stopping_) listener_->OnLost(at->peer, status);
    } else if (!at->dialed.empty()) {
      listener_->OnDialFailed(at->dialed,
                              at->refusal.ok() ? status : at->refusal);
    }
    at = channels_.erase(at);
  }
}

// Handles at most one message, so that no peer can monopolize the thread.
absl::Status Network::Serve(Channel& channel) {
  Connection& connection = *channel.connection;
  const absl::Duration now = clock_.Now();
  const bool greeting = channel.peer.empty();
  uint64_t sent = 0;
  const absl::Status written = connection.Flush(sent);
  bytes_sent_ += sent;
  channel.ready = false;
  // What a peer sent before a write failed may include its kLeave.
  if (greeting || absl::IsResourceExhausted(written)) {
    PARAMO_RETURN_IF_ERROR(written);
  }
  // The own greeting goes first, because the other one may end the connection.
  if (!greeting || connection.flushed()) {
    const uint64_t before = connection.bytes_received();
    PARAMO_ASSIGN_OR_RETURN(auto message, connection.Receive());
    if (connection.bytes_received() > before) channel.heard_at = now;
    channel.ready = message.has_value();
    if (message.has_value()) return Handle(channel, *std::move(message));
  }
  PARAMO_RETURN_IF_ERROR(written);
  if (now - channel.heard_at < options_.failure_timeout) return {};
  return absl::DeadlineExceededError(
      "no response for " + absl::FormatDuration(options_.failure_timeout));
}

absl::Status Network::Handle(Channel& channel, Message message) {
  if (!channel.refusal.ok()) return Explain(channel, message);
  switch (message.header.kind) {
    case Kind::kHello:
      return Greet(channel, message.lines);
    case Kind::kLeave:
      book_.Forget(channel.peer);
      return absl::CancelledError("it left");
    case Kind::kAddresses:
      for (const std::string& line : message.lines) book_.Learn(line);
      if (message.lines.size() == 1 && Pace::Parse(message.lines[0]).pid != 0) {
        listener_->OnMessage(channel.peer, std::move(message));
      }
      break;
    default:
      listener_->OnMessage(channel.peer, std::move(message));
  }
  return absl::OkStatus();
}

absl::Status Network::Greet(Channel& channel,
                            const std::vector<std::string>& hello) {
  const std::string& peer = hello[0];
  PARAMO_RETURN_IF_ERROR(ParseAddress(peer).status());
  if (hello[2] != options_.settings) {
    Refuse(channel, hello[2]);
    return absl::OkStatus();
  }
  book_.SetAlias(channel.dialed, peer);
  book_.Learn(peer);
  if (peer == address() || peers_.contains(peer)) {
    return absl::AlreadyExistsError("already connected");
  }
  const bool keep = channel.dialed.empty()
                        ? hello[1] == address() && peer < address()
                        : channel.dialed == peer && address() < peer;
  if (!keep) {
    // The lower address dials next, and the higher one gives it time.
    const absl::Duration later = clock_.Now() + options_.failure_timeout;
    book_.Schedule(channel.dialed, later);
    book_.Schedule(peer, address() < peer ? clock_.Now() : later);
    return absl::UnavailableError(
        absl::StrCat("it responds, but ", std::min(peer, address()),
                     " has not connected to ", std::max(peer, address())));
  }
  if (peers_.size() + 1 >= kGossipPeersMax) {
    return absl::ResourceExhaustedError(
        absl::StrCat("the group has ", kGossipPeersMax, " peers"));
  }
  Message others = {{.kind = Kind::kAddresses}};
  for (const auto& other : peers_) others.lines.push_back(other.first);
  Queue(channel, std::move(others));
  book_.Schedule(peer, clock_.Now());  // in case this connection fails
  channel.peer = peer;
  peers_[peer] = &channel;
  listener_->OnHeartbeatDue(peer);
  return absl::OkStatus();
}

void Network::Refuse(Channel& channel, const std::string& settings) {
  channel.refusal = absl::FailedPreconditionError(absl::StrCat(
      "it has (", settings, "), but this peer has (", options_.settings, ")"));
  if (!channel.dialed.empty()) return;
  Message part = {{.kind = Kind::kAddresses}};
  for (std::string& line : PrintableLines(options_.signature)) {
    part.lines.push_back(std::move(line));
    if (part.lines.size() < kGossipPeersMax) continue;
    Queue(channel, part);
    part.lines.clear();
  }
  Queue(channel, std::move(part));
  Queue(channel, {{.kind = Kind::kLeave}});
}

absl::Status Network::Explain(Channel& channel, const Message& message) const {
  std::string& theirs = channel.signature;
  if (!channel.dialed.empty() && !message.lines.empty() &&
      theirs.size() < kSignatureLinesMax * Connection::kLineBytesMax) {
    absl::StrAppend(&theirs, absl::StrJoin(message.lines, "\n"), "\n");
    return absl::OkStatus();
  }
  const std::string found = DescribeDifference(
      absl::StrJoin(PrintableLines(options_.signature), "\n"), theirs);
  if (!theirs.empty() && !options_.signature.empty() && !found.empty()) {
    channel.refusal = absl::FailedPreconditionError(
        absl::StrCat(found, "; ", channel.refusal.message()));
  }
  return channel.refusal;
}

void Network::Poll(bool accept) {
  constexpr pollfd kIgnored = {-1, 0, 0};
  std::vector<pollfd> events = {{wake_.get(), POLLIN, 0},
                                accept ? endpoint_.AcceptEvent() : kIgnored};
  for (const Channel& channel : channels_) {
    const link::Link& link = channel.connection->link();
    events.push_back(link.ReadEvent());
    if (!channel.connection->flushed()) {
      events.back().events |= link.WriteEvent().events;
    }
  }
  const bool ready = std::ranges::any_of(channels_, &Channel::ready);
  if (::poll(events.data(), events.size(), ready ? 0 : kTickMs) <= 0) return;
  for (size_t index = 2; Channel& channel : channels_) {
    if (events[index++].revents != 0) channel.ready = true;
  }
  if (eventfd_t count = 0; events[0].revents != 0) {
    ::eventfd_read(wake_.get(), &count);
  }
  if (events[1].revents == 0) return;
  for (int i = 0; i < kAcceptsPerPoll; ++i) {
    auto link = endpoint_.Accept();
    accept_failed_ = !link.ok();
    if (accept_failed_ || *link == nullptr) break;
    Open(*std::move(link), /*dialed=*/"");
  }
}

}  // namespace paramo::gossip
