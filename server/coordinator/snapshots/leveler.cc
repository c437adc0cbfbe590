#include "server/coordinator/snapshots/leveler.h"

#include <algorithm>
#include <utility>

#include "paramo/v1/snapshot.pb.h"

namespace paramo {
namespace {

// Far more sections than a session can have outstanding. Colours wrap around,
// so one that seems further ahead is an old one.
constexpr uint32_t kMissingSectionsMax = 1 << 22;

// How many sections of calls that some shard has begun are not yet applied.
uint32_t MissingSections(const v1::HoldReply::Session& session) {
  uint32_t missing = 0;
  for (const uint32_t colour : session.colours()) {
    const uint32_t ahead = colour - session.sections();
    if (ahead <= kMissingSectionsMax) missing = std::max(missing, ahead);
  }
  return missing;
}

std::map<SessionId, v1::HoldReply::Session> MergeSessions(
    const std::vector<v1::HoldReply>& reports) {
  std::map<SessionId, v1::HoldReply::Session> sessions;
  for (const v1::HoldReply& report : reports) {
    for (const auto& [id, part] : report.sessions()) {
      v1::HoldReply::Session& all = sessions[id];
      all.set_sections(all.sections() + part.sections());
      all.mutable_colours()->MergeFrom(part.colours());
    }
  }
  return sessions;
}

std::map<uint32_t, v1::HoldReply::Job> MergeJobs(
    const std::vector<v1::HoldReply>& reports) {
  std::map<uint32_t, v1::HoldReply::Job> jobs;
  for (const v1::HoldReply& report : reports) {
    for (const auto& [id, part] : report.jobs()) {
      v1::HoldReply::Job& all = jobs.try_emplace(id, part).first->second;
      all.set_open_round(std::max(all.open_round(), part.open_round()));
      all.set_unapplied_round(
          std::min(all.unapplied_round(), part.unapplied_round()));
      all.set_finished_steps(
          std::min(all.finished_steps(), part.finished_steps()));
    }
  }
  return jobs;
}

}  // namespace

CutLevel Leveler::Assess(const std::vector<v1::HoldReply>& reports,
                         absl::Duration now) {
  CutLevel level;
  const std::map<SessionId, Lag> before = std::exchange(lagging_, {});
  for (const auto& [id, session] : MergeSessions(reports)) {
    const uint32_t missing = MissingSections(session);
    if (missing == 0) continue;
    const auto known = before.find(id);
    const bool idle =
        known != before.end() && known->second.sections == session.sections();
    Lag& lag = lagging_[id];
    lag = idle ? known->second : Lag{session.sections(), now};
    lag.stalled = now - lag.since >= kStalledAfter;
    if (lag.stalled) {
      level.stalled.push_back(id);
    } else {
      level.colours[id] = session.sections() + missing;
      level.missing_sections += missing;
    }
  }
  for (const auto& [id, job] : MergeJobs(reports)) {
    level.clocks[id] = std::max(job.open_round(), job.finished_steps());
    if (job.unapplied_round() < job.open_round()) {
      level.rounds[id] = job.open_round();
    }
  }
  return level;
}

void Leveler::ExcuseDelay() {
  std::erase_if(lagging_, [](const auto& lag) { return !lag.second.stalled; });
}

}  // namespace paramo
