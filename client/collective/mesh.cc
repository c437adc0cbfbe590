#include "client/collective/mesh.h"

#include <algorithm>
#include <bit>
#include <deque>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo::collective {
namespace {

// Twice the largest group. Beyond it, the oldest silent connection is dropped.
constexpr size_t kUnidentifiedMax = 512;

// The first bytes on a link, from the rank that connects.
struct Hello {
  enum Purpose : uint16_t { kPair, kRing };

  uint64_t token = 0;
  uint32_t rank = 0;
  uint16_t purpose = kPair;  // or kRing + the rank that sends on the link
  uint16_t version = 1;

  bool operator==(const Hello&) const = default;
};

struct Expected {
  Hello hello;
  link::Peer* peer;
};

struct Unidentified {
  std::unique_ptr<link::Link> link;  // null once identified or dropped
  Hello hello = {};
  size_t bytes_read = 0;
};

absl::Status Dial(const link::Endpoint& endpoint, const std::string& address,
                  const Hello& hello, link::Peer& peer, link::Waiter& waiter) {
  auto connected = endpoint.Connect(address);
  if (!connected.ok()) {
    return absl::AbortedError(
        absl::StrCat(peer.name, ": ", connected.status().message()));
  }
  peer.link = *std::move(connected);
  return link::Transfer({.sends = {{std::as_bytes(std::span(&hello, 1))}}},
                        peer, peer, waiter);
}

void ReadHello(Unidentified& caller, std::vector<Expected>& expected) {
  const auto bytes = std::as_writable_bytes(std::span(&caller.hello, 1));
  const auto read = caller.link->Read(bytes.subspan(caller.bytes_read));
  caller.bytes_read += read.value_or(0);
  if (read.ok() && caller.bytes_read < bytes.size()) return;
  auto link = std::exchange(caller.link, nullptr);
  const auto match =
      std::ranges::find(expected, caller.hello, &Expected::hello);
  if (!read.ok() || match == expected.end()) return;
  match->peer->link = std::move(link);
  expected.erase(match);
}

absl::Status AcceptAll(link::Endpoint& endpoint, std::vector<Expected> expected,
                       link::Waiter& waiter) {
  std::deque<Unidentified> callers;
  while (!expected.empty()) {
    std::vector<pollfd> events = {endpoint.AcceptEvent()};
    for (const auto& caller : callers)
      events.push_back(caller.link->ReadEvent());
    PARAMO_RETURN_IF_ERROR(
        waiter.Wait(events, expected[0].peer->name + " to connect"));
    PARAMO_ASSIGN_OR_RETURN(auto accepted, endpoint.Accept());
    if (accepted != nullptr) callers.push_back({std::move(accepted)});
    for (Unidentified& caller : callers) ReadHello(caller, expected);
    std::erase_if(callers, [](const auto& one) { return one.link == nullptr; });
    if (callers.size() > kUnidentifiedMax) callers.pop_front();
  }
  return absl::OkStatus();
}

}  // namespace

// A rank connects to the lower ranks and then accepts the higher ones. Nobody
// waits in a cycle, so links may have a handshake that involves both ends.
absl::StatusOr<Mesh> Mesh::Connect(const Topology& topology,
                                   link::Endpoint& endpoint,
                                   link::Waiter& waiter) {
  const auto size = static_cast<uint32_t>(topology.addresses.size());
  const uint32_t rank = topology.rank;
  Mesh mesh;
  mesh.rank = rank;
  mesh.peers.resize(size);
  std::vector<Expected> expected;
  const auto add = [&](uint32_t other, uint16_t purpose, link::Peer& peer) {
    const std::string& address = topology.addresses[other];
    peer.name = absl::StrCat("rank ", other, " (", address, ")");
    const Hello hello = {topology.token, std::max(rank, other), purpose};
    if (other < rank) return Dial(endpoint, address, hello, peer, waiter);
    if (other > rank) expected.push_back({hello, &peer});
    return absl::OkStatus();
  };
  for (uint32_t other = 0; other < size; ++other) {
    PARAMO_RETURN_IF_ERROR(add(other, Hello::kPair, mesh.peers[other]));
  }
  mesh.hops.resize(size > 1 ? std::bit_width(size - 1) : 1);
  for (size_t i = 0; i < mesh.hops.size(); ++i) {
    const uint32_t to = (rank + (1U << i)) % size;
    const uint32_t from = (rank + size - (1U << i)) % size;
    PARAMO_RETURN_IF_ERROR(add(to, Hello::kRing + rank, mesh.hops[i].to));
    PARAMO_RETURN_IF_ERROR(add(from, Hello::kRing + from, mesh.hops[i].from));
  }
  PARAMO_RETURN_IF_ERROR(AcceptAll(endpoint, std::move(expected), waiter));
  return mesh;
}

}  // namespace paramo::collective
