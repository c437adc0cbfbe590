#include "server/serving/peers.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/serving/replica_call.h"
#include "paramo/v1/serving.pb.h"

namespace paramo::serving {

Peers::Peers(const std::vector<std::string>& addresses, size_t self,
             Sharding sharding, const tls::CredentialsPtr& tls)
    : sharding_(sharding) {
  std::vector<std::vector<std::string>> by_shard(sharding.count);
  for (size_t i = 0; i < addresses.size(); ++i) {
    if (i == self) continue;
    by_shard[i % sharding.count].push_back(addresses[i]);
    others_.emplace_back(std::vector{addresses[i]}, tls);
    shard_of_other_.push_back(i % sharding.count);
  }
  for (auto& shard : by_shard) shards_.emplace_back(std::move(shard), tls);
}

PeerSurvey Peers::Survey(const std::string& model, uint64_t version) {
  const v1::DescribeReplicaRequest request;
  std::vector<v1::DescribeReplicaReply> replies(others_.size());
  std::vector<ReplicaCall> calls(others_.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    calls[i] = {&others_[i], &request, &replies[i]};
  }
  CallReplicas("DescribeReplica", absl::MakeSpan(calls),
               {.timeout = absl::Seconds(1), .repeats = false})
      .IgnoreError();

  PeerSurvey survey;
  std::vector<bool> covered(sharding_.count);
  std::vector<std::string> causes(sharding_.count);
  covered[sharding_.shard] = true;
  for (size_t i = 0; i < calls.size(); ++i) {
    const v1::DescribeReplicaReply& peer = replies[i];
    const uint32_t shard = shard_of_other_[i];
    if (!calls[i].status.ok()) {
      causes[shard] = absl::StrCat("; ", calls[i].status.message());
    } else if (peer.model() != model || peer.shard() != shard ||
               peer.shard_count() != sharding_.count) {
      causes[shard] = absl::StrCat(
          "; ", others_[i].addresses()[0], " has shard ", peer.shard(), " of ",
          peer.shard_count(), " of ", peer.model(), ", so check --peers");
    } else if (std::count(peer.loaded().begin(), peer.loaded().end(),
                          version)) {
      covered[shard] = true;
    } else if (peer.version() != 0) {
      survey.some_lag |= peer.problem().empty();
      survey.other_version = peer.version();
    }
  }
  const size_t lacking =
      std::find(covered.begin(), covered.end(), false) - covered.begin();
  if (lacking < covered.size()) {
    survey.coverage = absl::UnavailableError(
        absl::StrCat("no replica of shard ", lacking, " has loaded version ",
                     version, causes[lacking]));
  }
  return survey;
}

}  // namespace paramo::serving
