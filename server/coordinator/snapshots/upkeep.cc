#include "server/coordinator/snapshots/upkeep.h"

#include <algorithm>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/snapshots/losses.h"
#include "server/coordinator/snapshots/manifest_builder.h"

namespace paramo {
namespace {

constexpr absl::Duration kVerifyTimeMin = absl::Seconds(10);
constexpr absl::Duration kVerifyPeriodMax = absl::Hours(24);
constexpr uint32_t kRunsPerVerifyMax = 12;

// Damage is found within half the time that retention spans.
absl::Duration VerifyPeriod(const v1::ScheduleStatus& status) {
  const uint32_t keep = status.schedule().keep();
  const uint32_t runs = keep == 0 ? kRunsPerVerifyMax
                                  : std::clamp(keep / 2, 1U, kRunsPerVerifyMax);
  return std::min(runs * absl::Seconds(status.interval_seconds()),
                  kVerifyPeriodMax);
}

// Adds the tables of `manifest` to `known`, and returns those that were new.
std::vector<std::string> AddTableNames(const v1::Manifest& manifest,
                                       std::set<std::string>& known) {
  std::vector<std::string> added;
  for (const v1::ManifestTable& table : manifest.tables()) {
    const std::string& name = table.spec().name();
    if (known.insert(name).second) added.push_back(name);
  }
  return added;
}

class Upkeep {
 public:
  Upkeep(const UpkeepContext& context, Schedules::Run& run)
      : context_(context), repository_(context.store), run_(run) {}

  absl::Status Run() {
    PARAMO_RETURN_IF_ERROR(Annotate(Load(), "verification"));
    PARAMO_RETURN_IF_ERROR(Annotate(ReportVanished(), "verification"));
    ReportDroppedTables();
    PARAMO_RETURN_IF_ERROR(Annotate(Verify(), "verification"));
    // A file is also missing if a user has deleted its snapshot meanwhile.
    if (!context_.scrubber.damage().empty()) PARAMO_RETURN_IF_ERROR(Load());
    if (foreign_ > 0) {
      run_.warnings.push_back(absl::StrCat(
          foreign_,
          " snapshot(s) of this schedule were written by a copy of this "
          "cluster or before its recovery, and are neither verified nor "
          "deleted; give each copy its own store"));
    }
    PARAMO_ASSIGN_OR_RETURN(const auto pinned, repository_.PinnedNames());
    const std::vector<std::string> expired = Classify(pinned);
    if (context_.schedule.schedule().keep() == 0) return unreadable_;
    absl::Status status = repository_.Expire(expired, context_.calendar.Now());
    if (!expired.empty()) status.Update(ReportExpiredTables());
    return Annotate(status, "retention");
  }

 private:
  absl::Status Load() {
    PARAMO_ASSIGN_OR_RETURN(
        auto all,
        repository_.LoadAll(context_.lineage.cluster_id, unreadable_));
    own_.clear();
    foreign_ = 0;
    std::set<std::string> keys;
    for (v1::Manifest& manifest : all) {
      for (const Chunk& chunk : AllChunks(manifest)) keys.insert(chunk.key());
      if (manifest.schedule() != context_.schedule.schedule().name()) continue;
      if (context_.lineage.Contains(manifest)) {
        own_.push_back(std::move(manifest));
      } else {
        ++foreign_;
      }
    }
    std::ranges::sort(own_, [this](const auto& a, const auto& b) {
      return context_.lineage.IsNewer(a, b);
    });
    context_.scrubber.KeepOnly(keys);
    return absl::OkStatus();
  }

  // The newest of the schedule's snapshots besides this run's, or null.
  const v1::Manifest* FindPrevious() const {
    for (const v1::Manifest& manifest : own_) {
      if (manifest.name() != run_.snapshot) return &manifest;
    }
    return nullptr;
  }

  // Deleting an older snapshot by hand is routine, so only the last counts.
  absl::Status ReportVanished() {
    const std::string& last = context_.schedule.last_snapshot();
    const v1::Manifest* previous = FindPrevious();
    // Names sort by time. A run whose result was lost may have expired `last`.
    if (last.empty() || (previous != nullptr && previous->name() >= last)) {
      return absl::OkStatus();
    }
    PARAMO_ASSIGN_OR_RETURN(const auto names, repository_.Names());
    if (std::ranges::binary_search(names, last)) return absl::OkStatus();
    std::string event = absl::StrCat("the previous snapshot, ", last,
                                     ", is no longer in the store");
    if (previous == nullptr) {
      event +=
          ", nor is any earlier one; check whether the store was deleted, "
          "moved or unmounted";
      run_.AddError(absl::NotFoundError(event));
    }
    run_.events.push_back(event);
    return absl::OkStatus();
  }

  // A schedule that names its tables reports a missing one in every run.
  void ReportDroppedTables() {
    const v1::Manifest* previous = FindPrevious();
    const auto current =
        std::ranges::find(own_, run_.snapshot, &v1::Manifest::name);
    if (!context_.schedule.schedule().tables().empty() || previous == nullptr ||
        current == own_.end()) {
      return;
    }
    std::set<std::string> saved;
    AddTableNames(*current, saved);
    // The cluster still has these, and the run's error reports them.
    if (!current->missing().empty()) {
      saved.insert(current->left_out_tables().begin(),
                   current->left_out_tables().end());
    }
    const std::vector<std::string> dropped = AddTableNames(*previous, saved);
    if (dropped.empty()) return;
    run_.events.push_back(absl::StrCat(
        "left out ", NameTables(dropped), ", which the cluster no longer has; ",
        "pin ", previous->name(), " to keep the last copy"));
  }

  // Retention may have failed partway, so this asks the store what is left.
  absl::Status ReportExpiredTables() {
    PARAMO_ASSIGN_OR_RETURN(const auto names, repository_.Names());
    std::set<std::string> held;
    for (const v1::Manifest& manifest : own_) {
      if (std::ranges::binary_search(names, manifest.name())) {
        AddTableNames(manifest, held);
      }
    }
    for (const v1::Manifest& manifest : own_) {
      const std::vector<std::string> lost = AddTableNames(manifest, held);
      if (lost.empty()) continue;
      run_.events.push_back(absl::StrCat(
          "retention deleted ", manifest.name(),
          ", the last snapshot of this schedule with ", NameTables(lost)));
    }
    return absl::OkStatus();
  }

  absl::Status Verify() {
    std::vector<Chunk> chunks;
    std::set<std::pair<uint64_t, uint64_t>> seen;
    for (const v1::Manifest& manifest : own_) {
      for (const Chunk& chunk : AllChunks(manifest)) {
        if (seen.emplace(chunk.snapshot_id, chunk.id).second) {
          chunks.push_back(chunk);
        }
      }
    }
    const absl::Duration began = context_.clock.Now();
    const absl::Duration limit = std::max(
        2 * run_.cost, absl::Seconds(context_.schedule.interval_seconds()) / 4);
    const auto has_time = [&] {
      const absl::Duration used = context_.clock.Now() - began;
      return used < kVerifyTimeMin || (used < limit && !context_.is_awaited());
    };
    PARAMO_ASSIGN_OR_RETURN(
        const uint64_t remaining_bytes,
        context_.scrubber.Verify(
            context_.store, chunks,
            {began, VerifyPeriod(context_.schedule), has_time}));
    if (remaining_bytes > 0) {
      run_.warnings.push_back(
          absl::StrCat("verification ran out of time; the next run continues "
                       "with the remaining ",
                       remaining_bytes, " bytes"));
    }
    return absl::OkStatus();
  }

  // The error of the snapshot's first damaged chunk, or null.
  const std::string* FindDamage(const v1::Manifest& manifest) const {
    const Scrubber::Damage& damage = context_.scrubber.damage();
    for (const Chunk& chunk : AllChunks(manifest)) {
      const auto found = damage.find(chunk.key());
      if (found != damage.end()) return &found->second;
    }
    return nullptr;
  }

  // Returns the snapshots that are the newest intact copy of something that one
  // of the newest `keep` is missing. Each has the name of such a model or
  // table.
  std::map<std::string, std::string> FindLastCopies(
      const std::set<std::string>& pinned) const {
    std::set<std::string> missing;
    size_t intact = 0;
    for (const v1::Manifest& manifest : own_) {
      if (intact >= context_.schedule.schedule().keep()) break;
      missing.insert(manifest.missing().begin(), manifest.missing().end());
      intact += !pinned.contains(manifest.name()) && !FindDamage(manifest);
    }
    std::map<std::string, std::string> copies;
    for (const std::string& name : missing) {
      const auto last = std::ranges::find_if(own_, [&](const auto& manifest) {
        return HasWhole(manifest, name) && !FindDamage(manifest);
      });
      if (last != own_.end()) copies.emplace(last->name(), name);
    }
    return copies;
  }

  // Returns the snapshots to delete, and reports damage to the others.
  std::vector<std::string> Classify(const std::set<std::string>& pinned) {
    const uint32_t keep = context_.schedule.schedule().keep();
    const auto last_copies = FindLastCopies(pinned);
    std::vector<std::string> expired;
    size_t intact = 0;
    size_t damaged = 0;
    std::string newest_damage;
    for (const v1::Manifest& manifest : own_) {
      const std::string& name = manifest.name();
      if (keep > 0 && intact >= keep && !pinned.contains(name)) {
        if (!last_copies.contains(name)) {
          expired.push_back(name);
          continue;
        }
        run_.warnings.push_back(
            absl::StrCat("retention keeps ", name, ", the last snapshot with ",
                         NameModelOrTable(last_copies.at(name))));
      } else if (const std::string* error = FindDamage(manifest)) {
        if (++damaged == 1) newest_damage = absl::StrCat(name, ": ", *error);
        run_.damaged |= name == run_.snapshot;
      } else if (!pinned.contains(name)) {
        ++intact;
      }
    }
    if (damaged > 0) {
      run_.AddError(absl::DataLossError(absl::StrCat(
          damaged, " retained snapshot(s) are damaged; the newest is ",
          newest_damage)));
    }
    return expired;
  }

  const UpkeepContext& context_;
  const SnapshotRepository repository_;
  Schedules::Run& run_;
  std::vector<v1::Manifest> own_;  // newest first
  size_t foreign_ = 0;
  absl::Status unreadable_;
};

}  // namespace

void RunUpkeep(const UpkeepContext& context, Schedules::Run& run) {
  run.AddError(Upkeep(context, run).Run());
}

}  // namespace paramo
