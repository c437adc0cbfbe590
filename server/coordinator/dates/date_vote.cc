#include "server/coordinator/dates/date_vote.h"

#include <algorithm>
#include <set>

#include "common/routing/missing_servers.h"
#include "common/transport/address.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kBallotJitter = absl::Seconds(1);
constexpr absl::Duration kStandbySilenceMax = absl::Seconds(10);
constexpr double kVoteRounding = 1e-6;

bool DatesAgree(absl::Time a, absl::Time b) {
  return absl::AbsDuration(a - b) <= kDateTolerance;
}

std::string AdvertisedHost(const v1::Server& server) {
  return ParseAddress(server.address()).value_or(Address()).host;
}

}  // namespace

bool DateVote::Cast(const Voter& voter, uint64_t host, absl::Time date,
                    absl::Duration now) {
  const Ballot fresh = {.host = host, .origin = date - now, .cast_at = now};
  const auto [entry, is_new] = ballots_.try_emplace(voter, fresh);
  Ballot& ballot = entry->second;
  const absl::Duration step = fresh.origin - ballot.origin;
  // A delayed message looks like a step back, and after a pause of this process
  // all messages do. A real step lasts.
  if (step < -kBallotJitter) {
    ballot.cast_at = now;
    ballot.behind_since = std::min(ballot.behind_since, now);
    if (now - ballot.behind_since < kBallotJitter) return false;
  }
  ballot = fresh;
  return is_new || absl::AbsDuration(step) > kBallotJitter;
}

DateVote::Outcome DateVote::Count(const v1::ClusterState& state,
                                  const Voter& leader, absl::Duration now) {
  ForgetAbsent(state, now);
  const std::vector<Share> shares = ListShares();
  const std::optional<absl::Time> majority = FindMajority(shares, state);
  if (majority) floor_ = majority;

  Outcome outcome;
  outcome.date = {majority.value_or(Guess(shares)) + now, majority.has_value()};
  const absl::Time reference = majority.value_or(ballots_.at(leader).origin);
  bool has_server = false;
  for (const auto& [voter, ballot] : ballots_) {
    has_server |= voter.server != 0;
    if (DatesAgree(ballot.origin, reference)) continue;
    outcome.outliers[voter] = ballot.origin - reference;
  }
  const bool is_formed = has_server && DescribeMissingServers(state).empty();
  outcome.lacks_majority =
      !majority && (is_formed || !outcome.outliers.empty());
  return outcome;
}

void DateVote::ForgetAbsent(const v1::ClusterState& state, absl::Duration now) {
  std::set<uint32_t> up;
  for (const v1::Server& server : state.servers()) {
    if (server.status() == v1::SERVER_STATUS_UP) up.insert(server.id());
  }
  std::erase_if(ballots_, [&](const auto& entry) {
    const auto& [voter, ballot] = entry;
    return voter.server == 0 ? now - ballot.cast_at > kStandbySilenceMax
                             : !up.contains(voter.server);
  });
}

std::vector<DateVote::Share> DateVote::ListShares() const {
  std::map<uint64_t, int> processes;  // by host
  for (const auto& [voter, ballot] : ballots_) ++processes[ballot.host];
  processes[0] = 1;  // each unknown host counts as a separate one
  std::vector<Share> shares;
  shares.reserve(ballots_.size());
  for (const auto& [voter, ballot] : ballots_) {
    shares.push_back({ballot.origin, 1.0 / processes[ballot.host]});
  }
  std::ranges::sort(shares, {}, &Share::origin);
  return shares;
}

// Any majority includes the median.
std::optional<absl::Time> DateVote::FindMajority(
    const std::vector<Share>& shares, const v1::ClusterState& state) const {
  double hosts = 0;
  for (const Share& share : shares) hosts += share.votes;
  if (hosts < 1 + kVoteRounding && MayHaveUnheardHost(state)) {
    return std::nullopt;
  }
  const double needed = hosts / 2 + kVoteRounding;
  absl::Time median;
  double passed = 0;
  for (const Share& share : shares) {
    if (passed < needed) median = share.origin;
    passed += share.votes;
  }
  double votes = 0;
  int processes = 0;
  for (const Share& share : shares) {
    if (!DatesAgree(share.origin, median)) continue;
    votes += share.votes;
    ++processes;
  }
  if (votes < needed || processes < 2) return std::nullopt;
  return median;
}

// Only its address shows where a server is that has not voted.
bool DateVote::MayHaveUnheardHost(const v1::ClusterState& state) const {
  if (!DescribeMissingServers(state).empty()) return true;
  std::set<std::string> heard;
  for (const v1::Server& server : state.servers()) {
    if (ballots_.contains({server.id()})) heard.insert(AdvertisedHost(server));
  }
  return std::ranges::any_of(state.servers(), [&](const v1::Server& server) {
    return !server.drained() && !heard.contains(AdvertisedHost(server));
  });
}

// A date before the floor is known to be wrong, and the next one is early by at
// most the floor's age. Without a floor, only the latest date cannot make a row
// expire early.
absl::Time DateVote::Guess(const std::vector<Share>& shares) const {
  if (!floor_) return shares.back().origin;
  for (const Share& share : shares) {
    if (share.origin >= *floor_ - kDateTolerance) return share.origin;
  }
  return *floor_;
}

}  // namespace paramo
