// Keeps a coordinator's calendar at the date of the majority of hosts.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "common/base/mutex.h"
#include "common/base/periodic_thread.h"
#include "common/clock/calendar.h"
#include "common/transport/client/control_channel.h"
#include "common/transport/client/state_watch.h"
#include "server/coordinator/dates/date_vote.h"
#include "server/coordinator/leader/leadership.h"

namespace paramo {
namespace v1 {
class ClusterDate;
class LocalDate;
}  // namespace v1

// Lives as long as the process. On the leader, its thread counts the votes and
// passes the outcome to the core. On a standby, the thread votes at the leader.
//
// Threads: any.
class DateKeeper {
 public:
  struct Options {
    const Leadership& leadership;
    const StateWatch& watch;
    const Clock& clock;
    tls::CredentialsPtr tls;
  };
  explicit DateKeeper(Options options);

  // `address` is this coordinator's. Call it once, before any term.
  void Start(const std::string& address);

  // Starts a new vote. The argument is StoredCluster.agreed_unix_ms.
  void BeginTerm(int64_t agreed_unix_ms);
  // `leader` is the address of the leading coordinator, or empty if unknown.
  void Follow(const std::string& leader);

  // An empty `date` is an abstention.
  void Cast(const DateVote::Voter& voter, const v1::LocalDate& date);
  void Fill(v1::ClusterDate& reply) const;

  const Calendar& calendar() const { return calendar_; }

 private:
  // Returns nothing while no cluster state is published.
  std::optional<DateVote::Outcome> Count() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void ReportTo(Term& term);
  void VoteAtLeader();

  const Options options_;
  const uint64_t host_ = ReadHostId();
  Calendar calendar_{options_.clock};  // set under mu_

  Mutex mu_;
  DateVote::Voter self_ ABSL_GUARDED_BY(mu_);
  DateVote vote_ ABSL_GUARDED_BY(mu_);
  std::string leader_ ABSL_GUARDED_BY(mu_);

  // Used only by the thread.
  std::string dialed_;
  std::optional<ControlChannel> channel_;
  absl::Duration next_vote_at_;

  PeriodicThread thread_;
};

}  // namespace paramo
