#include "server/federated/warnings.h"

#include "absl/strings/str_cat.h"
#include "server/federated/round_internal.h"

namespace paramo::federated {

void Warn(v1::FederationStatus& status, const std::string& cause,
          const std::string& text) {
  status.mutable_warnings()->insert({cause, text});
}

void WarnOfRound(const Round& round, v1::FederationCheckpoint& checkpoint) {
  v1::FederationStatus& status = *checkpoint.mutable_status();
  const auto warn = [&](const char* cause, const auto&... words) {
    Warn(status, cause,
         absl::StrCat("first in round ", status.rounds(), ": ", words...));
  };
  const Settings& settings = round.settings();
  const bool evaluation = round.phase() == v1::PHASE_EVALUATE;
  const int phase = evaluation ? v1::PHASE_EVALUATE : v1::PHASE_UPDATE;
  const std::vector<size_t> members = round.Survivors(phase);
  if (!evaluation && round.size() > 0 && !round.HasData()) {
    warn("no_updates",
         "no sampled site sent an update, so the round spent privacy budget "
         "and added only noise; check that the sites have data, or call create "
         "with a longer `deadline`");
  } else if (members.empty() &&
             (settings.evaluate_every != 0 || checkpoint.kept_size() > 1)) {
    warn("no_metrics", "no site evaluated the model");
  }
  for (const size_t member : members) {
    const v1::SiteContribution& given = round.contribution(member, phase);
    if (settings.Caps(given.weight())) {
      warn("capped_weight", "a site's weight ", given.weight(),
           " was capped at ", settings.max_weight,
           "; raise `max_weight` or scale all weights down");
    }
    if (given.cut() && settings.secure) {
      warn("clipped_values", "secure aggregation cut values of an update to ",
           settings.secure->range, "; raise `secure.range`");
    }
    if (!given.ignored_metric().empty()) {
      warn("bad_metric", "at one site, ", given.ignored_metric());
    }
  }
}

void WarnOfCounts(const v1::FederationCheckpoint& checkpoint,
                  v1::FederationStatus& reply) {
  if (reply.rejected().contains("late")) {
    Warn(reply, "late",
         "contributions arrived after the deadline and were discarded; call "
         "create with a longer `deadline`");
  }
  if (reply.rejected().contains("non_finite")) {
    Warn(reply, "non_finite",
         "updates with a NaN or an infinity were discarded; check the sites' "
         "data and learning rate");
  }
  if (reply.rounds() > 0 && checkpoint.empty_rounds() == reply.rounds()) {
    Warn(reply, "only_noise",
         "no round has had an update, so the model is the initial one plus "
         "privacy noise; check that the sites have data and train within the "
         "`deadline`");
  }
  if (reply.state() == "budget_spent" && reply.rounds() == 0 &&
      reply.aborted() > 0) {
    Warn(reply, "only_noise",
         "aborted rounds have spent the whole privacy budget, so the model is "
         "the initial one; check that the sites stay connected and train "
         "within the `deadline`");
  }
  uint64_t measured = 0;
  for (const v1::RoundSummary& summary : reply.history()) {
    if (!summary.metrics().empty()) measured = summary.round();
  }
  if (reply.state() == "done" && measured != 0 && measured != reply.rounds()) {
    Warn(reply, "no_final_metrics",
         absl::StrCat("the final model has no valid metrics and may have "
                      "diverged; the last ones are those of round ",
                      measured));
  }
}

}  // namespace paramo::federated
