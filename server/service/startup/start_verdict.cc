#include "server/service/startup/start_verdict.h"

#include <algorithm>
#include <cstddef>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

constexpr size_t kLatestIncarnations = 16;
// With those that in-sync sets name. 96 lines of 31 bytes fit PARAMO's 4 KiB.
constexpr size_t kRememberedIncarnations = 96;

// Whether every undamaged shard has all the records that it acknowledged.
bool UndamagedShardsAreComplete(const StartEvidence& evidence) {
  if (evidence.lacks_payloads) return false;
  if (evidence.stopped_cleanly) return true;
  return evidence.kept_unsynced_writes ? !evidence.has_replicated_table
                                       : evidence.all_tables_are_synced;
}

std::vector<FormerIncarnation> WithEndedIncarnation(
    const StartEvidence& evidence) {
  using Kept = FormerIncarnation::Kept;
  const bool logged = evidence.stopped_cleanly || evidence.kept_unsynced_writes;
  std::vector<FormerIncarnation> former = {
      {evidence.incarnation, logged ? Kept::kLogged : Kept::kSynced}};
  for (auto it = evidence.former.rbegin(); it != evidence.former.rend(); ++it) {
    const size_t limit = evidence.in_sync.contains(it->incarnation)
                             ? kRememberedIncarnations
                             : kLatestIncarnations;
    if (former.size() < limit) former.push_back(*it);
  }
  std::reverse(former.begin(), former.end());
  return former;
}

const char* WhyPushesMayBeMissing(const StartEvidence& evidence) {
  if (UndamagedShardsAreComplete(evidence)) return " from damaged shards";
  if (evidence.stopped_cleanly) return ", for only its memory had them";
  if (evidence.kept_unsynced_writes) return ", for it did not stop cleanly";
  return ", for it did not stop cleanly and its unsynced writes may be lost "
         "(a reboot, a failed volume or a copy of a running server)";
}

}  // namespace

StartVerdict JudgeStart(const StartEvidence& evidence) {
  StartVerdict verdict;
  if (evidence.restored) {
    verdict.warning =
        "the data directory is a restored copy: its shards are out of sync, "
        "and later pushes that no other replica has are lost";
    return verdict;
  }
  const bool complete = UndamagedShardsAreComplete(evidence);
  if (complete && !evidence.log_is_corrupt && !evidence.has_damaged_shards) {
    verdict.keeps_incarnation = true;
    verdict.former = evidence.former;
    return verdict;
  }
  if (complete) {
    // The coordinator may never have heard of the last incarnation.
    verdict.continues =
        evidence.continues != 0 ? evidence.continues : evidence.incarnation;
  }
  // The next start may take a corrupt log for a whole one.
  if (!evidence.log_is_corrupt) verdict.stored_continues = verdict.continues;
  if (!evidence.log_is_corrupt || evidence.has_damaged_shards) {
    verdict.former = WithEndedIncarnation(evidence);
  }
  verdict.warning =
      absl::StrCat("pushes that the last run acknowledged may be missing",
                   WhyPushesMayBeMissing(evidence),
                   ": this server goes on as another incarnation");
  return verdict;
}

}  // namespace paramo
