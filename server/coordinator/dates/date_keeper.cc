#include "server/coordinator/dates/date_keeper.h"

#include <grpcpp/grpcpp.h>

#include <utility>

#include "common/transport/grpc_time.h"
#include "paramo/v1/control.grpc.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kDateCountPeriod = absl::Milliseconds(500);
// A leader that denies the vote logs each call.
constexpr absl::Duration kRefusedVotePause = absl::Minutes(1);

}  // namespace

DateKeeper::DateKeeper(Options options) : options_(std::move(options)) {}

void DateKeeper::Start(const std::string& address) {
  {
    const MutexLock lock(mu_);
    self_.coordinator = address;
  }
  thread_.Start("dates", [this] {
    if (const auto term = options_.leadership.Current(); term.ok()) {
      ReportTo(**term);
    } else {
      VoteAtLeader();
    }
    return kDateCountPeriod;
  });
}

void DateKeeper::BeginTerm(int64_t agreed_unix_ms) {
  const MutexLock lock(mu_);
  leader_.clear();
  vote_ = DateVote();
  if (agreed_unix_ms != 0) {
    vote_.SetFloor(absl::FromUnixMillis(agreed_unix_ms), options_.clock.Now());
  }
  Count();
}

void DateKeeper::Follow(const std::string& leader) {
  const MutexLock lock(mu_);
  leader_ = leader;
}

void DateKeeper::Cast(const DateVote::Voter& voter, const v1::LocalDate& date) {
  const MutexLock lock(mu_);
  if (date.unix_ms() == 0) return vote_.Withdraw(voter);
  if (vote_.Cast(voter, date.host(), absl::FromUnixMillis(date.unix_ms()),
                 options_.clock.Now())) {
    Count();
  }
}

void DateKeeper::Fill(v1::ClusterDate& reply) const {
  const Date date = calendar_.Now();
  reply.set_unix_ms(absl::ToUnixMillis(date.time));
  reply.set_has_majority(date.agreed);
}

std::optional<DateVote::Outcome> DateKeeper::Count() {
  const auto state = options_.watch.state();
  if (state == nullptr) return std::nullopt;
  const absl::Time own = ReadHostDate().time;
  const absl::Duration now = options_.clock.Now();
  vote_.Cast(self_, host_, own, now);
  DateVote::Outcome outcome = vote_.Count(*state, self_, now);
  calendar_.Set(outcome.date, options_.clock.Now() - now);
  return outcome;
}

void DateKeeper::ReportTo(Term& term) {
  std::optional<DateVote::Outcome> outcome;
  {
    const MutexLock lock(mu_);
    outcome = Count();
  }
  if (!outcome) return;
  const auto report = [outcome](Core& core, absl::Duration now) {
    core.OnDates(*outcome, now);
  };
  term.loop->Post(report).IgnoreError();  // the next report follows soon
}

void DateKeeper::VoteAtLeader() {
  v1::ReadDateRequest request;
  std::string leader;
  {
    const MutexLock lock(mu_);
    request.set_coordinator(self_.coordinator);
    leader = leader_;
  }
  if (leader.empty()) return;
  const absl::Duration sent_at = options_.clock.Now();
  if (std::exchange(dialed_, leader) != leader) {
    channel_.emplace(leader, options_.tls);
  } else if (sent_at < next_vote_at_) {
    return;
  }
  request.mutable_date()->set_host(host_);
  request.mutable_date()->set_unix_ms(absl::ToUnixMillis(ReadHostDate().time));
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(kDateCountPeriod));
  v1::ClusterDate reply;
  const grpc::Status sent = v1::Coordinator::NewStub(channel_->Get())
                                ->ReadDate(&context, request, &reply);
  const absl::Status status = channel_->Report(
      {static_cast<absl::StatusCode>(sent.error_code()), sent.error_message()});
  const bool is_refused = absl::IsPermissionDenied(status);
  next_vote_at_ = is_refused ? sent_at + kRefusedVotePause : sent_at;
  if (!status.ok()) return;
  const MutexLock lock(mu_);
  calendar_.Set({absl::FromUnixMillis(reply.unix_ms()), reply.has_majority()},
                options_.clock.Now() - sent_at);
}

}  // namespace paramo
