#include "server/serving/peer_watch.h"

#include <algorithm>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/serving/replica_call.h"
#include "paramo/v1/serving.pb.h"

namespace paramo::serving {

struct PeerWatch::Peer {
  std::string address;
  uint32_t number = 0;
  absl::Status status = absl::UnavailableError("not asked yet");
  v1::DescribeReplicaReply reply = {};
};

PeerWatch::PeerWatch(GroupMember self,
                     const std::vector<std::string>& addresses,
                     const tls::CredentialsPtr& tls)
    : self_(std::move(self)) {
  for (uint32_t i = 0; i < addresses.size(); ++i) {
    if (i == self_.number) continue;
    links_.emplace_back(std::vector{addresses[i]}, tls);
    peers_.push_back({.address = addresses[i], .number = i});
  }
}

PeerWatch::~PeerWatch() = default;

void PeerWatch::Refresh() {
  const v1::DescribeReplicaRequest request;
  std::vector<ReplicaCall> calls(peers_.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    calls[i] = {&links_[i], &request, &peers_[i].reply};
  }
  CallReplicas("DescribeReplica", std::span(calls),
               {.timeout = absl::Seconds(1), .repeats = false})
      .IgnoreError();
  for (size_t i = 0; i < calls.size(); ++i) peers_[i].status = calls[i].status;
}

PeerSurvey PeerWatch::Survey(uint64_t version) const {
  PeerSurvey survey;
  std::vector<bool> covered(self_.shards);
  std::vector<std::string> causes(self_.shards);
  covered[self_.number % self_.shards] = true;
  for (const Peer& peer : peers_) {
    const v1::DescribeReplicaReply& reply = peer.reply;
    const uint32_t shard = peer.number % self_.shards;
    if (!peer.status.ok()) {
      causes[shard] = absl::StrCat("does not respond: ", peer.status.message());
    } else if (const std::string cause = CompareRows(peer); !cause.empty()) {
      causes[shard] = absl::StrCat("is missing: ", peer.address, cause);
    } else if (std::ranges::contains(reply.loaded(), version)) {
      covered[shard] = true;
    } else if (reply.version() != 0) {
      survey.some_lag |= reply.problem().empty();
      survey.other_version = reply.version();
    }
  }
  const size_t lacking =
      std::find(covered.begin(), covered.end(), false) - covered.begin();
  if (lacking < covered.size()) {
    survey.coverage = absl::UnavailableError(absl::StrCat(
        causes[lacking].empty()
            ? absl::StrCat("no replica of shard ", lacking,
                           " has loaded version ", version)
            : absl::StrCat("shard ", lacking, " ", causes[lacking]),
        "; waiting for ", std::count(covered.begin(), covered.end(), false),
        " of ", covered.size(), " shards (--shards) from --peers"));
  }
  return survey;
}

std::set<uint64_t> PeerWatch::ListNextVersions() const {
  std::set<uint64_t> numbers;
  for (const Peer& peer : peers_) {
    const v1::DescribeReplicaReply& reply = peer.reply;
    if (!peer.status.ok() || reply.alias() != self_.alias) continue;
    numbers.insert(reply.next_version());
  }
  return numbers;
}

absl::Status PeerWatch::CheckFlags(const versions::VersionList& list,
                                   const versions::Version& wanted) const {
  for (const Peer& peer : peers_) {
    if (!peer.status.ok()) continue;
    if (!peer.reply.has_number()) {
      return absl::FailedPreconditionError(absl::StrCat(
          peer.address, " runs a release that is too old; upgrade it"));
    }
    std::string cause = CompareRows(peer);
    if (cause.empty()) cause = CompareSource(peer, list, wanted);
    if (cause.empty()) cause = CompareStorage(peer);
    if (!cause.empty()) {
      return absl::FailedPreconditionError(absl::StrCat(peer.address, cause));
    }
  }
  return absl::OkStatus();
}

std::string PeerWatch::CompareRows(const Peer& peer) const {
  const v1::DescribeReplicaReply& reply = peer.reply;
  if (reply.model() == self_.model && reply.shard_count() == self_.shards &&
      reply.shard() == peer.number % self_.shards) {
    return "";
  }
  return absl::StrCat(" has shard ", reply.shard(), " of ", reply.shard_count(),
                      " of ", Printable(reply.model(), 128),
                      ", so check --peers, --replica and --shards");
}

std::string PeerWatch::CompareSource(const Peer& peer,
                                     const versions::VersionList& list,
                                     const versions::Version& wanted) const {
  const v1::DescribeReplicaReply& reply = peer.reply;
  if (reply.number() != peer.number) {
    return absl::StrCat(" has --replica ", reply.number(), ", but is number ",
                        peer.number, " in --peers");
  }
  const bool wants_other = reply.wanted_version() != wanted.number;
  if (reply.alias() != self_.alias ||
      (self_.alias.empty() && reply.wanted_version() != 0 && wants_other)) {
    return reply.alias().empty()
               ? absl::StrCat(" has --model-version ", reply.wanted_version())
               : absl::StrCat(" has --alias ", Printable(reply.alias(), 128));
  }
  // One store can have several URLs, so another URL alone is no fault.
  const uint32_t differing = reply.store_id() ^ self_.store_id;
  if ((differing & kStoreUrlBits) == 0) return "";
  const auto ours = list.versions.find(reply.wanted_version());
  if (ours != list.versions.end() &&
      ours->second.snapshot_id != reply.wanted_snapshot_id()) {
    return absl::StrCat(" has another --store, with another version ",
                        reply.wanted_version());
  }
  if (!wants_other) return "";
  return absl::StrCat(" has another --store, in which the alias has version ",
                      reply.wanted_version());
}

std::string PeerWatch::CompareStorage(const Peer& peer) const {
  const uint32_t differing = peer.reply.store_id() ^ self_.store_id;
  if ((differing & kInt8RowsBit) != 0) return " has another --row-format";
  if ((differing & kApproximateBits) != 0) return " has another --approximate";
  return "";
}

}  // namespace paramo::serving
