#include "worker/release/day_standing.h"

#include <algorithm>
#include <memory>
#include <ranges>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/saved_model.h"
#include "client/model/version_days.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/data/split/training_summary.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

absl::Status RefuseReference(const JobFile& job, absl::string_view subject) {
  return absl::InvalidArgumentError(absl::StrCat(
      subject,
      " rows of release.gate.reference, which must never be trained; remove "
      "those rows from the reference",
      job.example_format.id.empty()
          ? ". If they only look alike, start the model with data.id"
          : ""));
}

// The format with which ReadDayData has hashed the rows.
ExampleFormat FormatOfDay(const JobFile& job) {
  ExampleFormat format = job.example_format;
  format.split_id = format.id;
  return format;
}

absl::Status CheckReferenceIsHeldOut(const JobFile& job, const DayData& day) {
  if (job.release.reference.empty()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto trained,
                          FindTrainingFiles(job.data_file, job.test_file));
  const auto others = FindTrainingFiles(job.data_file, job.release.reference);
  const auto is_other = [&others](const DataFile& file) {
    return std::ranges::contains(*others, file.path, &DataFile::path);
  };
  if (day.digest != day.reference_digest && others.ok() &&
      std::ranges::all_of(trained, is_other) &&
      !HasTrainedTestRows(day.reference, day.sample, FormatOfDay(job))) {
    return absl::OkStatus();
  }
  return RefuseReference(job, "data.file includes");
}

absl::StatusOr<TrainingSummary> ReadSummary(model::SavedModel& saved) {
  const bool has_final = saved.records.contains(kFinalSummaryRecord);
  return DecodeTrainingSummary(
      saved.records[has_final ? kFinalSummaryRecord : kSummaryRecord].value);
}

// A reference may be newer than the first days of the model.
absl::Status CheckReferenceIsUntrained(const JobFile& job, const DayData& day,
                                       model::SavedModel& saved) {
  if (job.release.reference.empty()) return absl::OkStatus();
  auto earlier = std::make_shared<EarlierTraining>();
  PARAMO_ASSIGN_OR_RETURN(earlier->summary, ReadSummary(saved));
  ExampleFormat format = FormatOfDay(job);
  format.earlier = std::move(earlier);
  return HasEarlierTestRows(day.reference, day.sample, format)
             ? RefuseReference(job, "earlier days have included")
             : absl::OkStatus();
}

// A model lists its files. That tells the parts of a day, and the days of
// release 0.11.0, which stored no digests of rows.
absl::StatusOr<bool> HasTrainedFiles(model::SavedModel& saved,
                                     const DayData& data) {
  PARAMO_ASSIGN_OR_RETURN(const TrainingSummary summary, ReadSummary(saved));
  return !data.files.empty() &&
         std::ranges::includes(summary.files, data.files);
}

// Borrows its arguments.
class DayJudge {
 public:
  DayJudge(const versions::Registry& registry, const JobFile& job,
           const DayInput& input, DayStanding& standing)
      : registry_(registry),
        job_(job),
        alias_(job.release.alias),
        input_(input),
        standing_(standing) {}

  absl::Status Run() {
    if (standing_.start) PARAMO_RETURN_IF_ERROR(CompareWithAlias());
    standing_.days.generation = job_.release.generation;
    if (standing_.is_done || !standing_.refusal.empty() || input_.is_accepted) {
      return absl::OkStatus();
    }
    if (!standing_.is_new_model) CompareWithEarlierGenerations();
    return CompareWithRollbacks();
  }

 private:
  absl::Status CompareWithAlias() {
    PARAMO_ASSIGN_OR_RETURN(model::SavedModel saved,
                            model::ReadSavedVersion(registry_, *standing_.start,
                                                    job_.table_prefix));
    PARAMO_RETURN_IF_ERROR(
        CheckIsWorkerManifest(job_, saved.records["manifest"].value));
    versions::DayList list =
        versions::ParseDayList(saved.records[versions::kDaysRecord].value);
    standing_.is_new_model = job_.release.generation > list.generation;
    if (job_.release.generation < list.generation) {
      standing_.refusal = absl::StrCat(
          alias_, " has generation ", list.generation,
          " of the model, and release.generation is ", job_.release.generation,
          "; use the job file of that generation, or roll ", alias_, " back");
      return absl::OkStatus();
    }
    standing_.days = std::move(list);
    if (standing_.is_new_model) {
      standing_.days.BeginGeneration(job_.release.generation);
      return absl::OkStatus();
    }
    const versions::Days& days = standing_.days.days;
    PARAMO_RETURN_IF_ERROR(CheckReferenceIsUntrained(job_, input_.data, saved));
    if (CompareWithDays(days)) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const bool has_files,
                            HasTrainedFiles(saved, input_.data));
    if (!has_files) return absl::OkStatus();
    if (!std::ranges::all_of(days, &versions::Day::has_digest)) {
      standing_.is_done = true;
    } else if (!input_.is_accepted) {
      standing_.refusal = absl::StrCat(
          alias_, " has trained all files of day ", input_.day.Label(),
          " as parts of other days. To train them again, ", HowToAccept());
    }
    return absl::OkStatus();
  }

  // Returns whether one of `days` has this day's name or its rows.
  bool CompareWithDays(const versions::Days& days) {
    const std::string& name = input_.day.name;
    auto known = name.empty()
                     ? days.end()
                     : std::ranges::find(days, name, &versions::Day::name);
    if (known != days.end() && !HasSameRows(*known)) {
      standing_.refusal = ExplainRepair(*known);
      return true;
    }
    if (known == days.end()) {
      known = std::ranges::find_if(
          days, [this](const versions::Day& day) { return HasSameRows(day); });
    }
    if (known == days.end()) return false;
    if (name.empty() || known->name.empty() || known->name == name) {
      standing_.is_done = true;
      standing_.is_last = known + 1 == days.end();
    } else if (!input_.is_accepted) {
      standing_.refusal = absl::StrCat(
          "day ", name, " has the same rows as day ", known->name, ", which ",
          alias_, " has; check data.file. If that is right, ", HowToAccept());
    }
    return true;
  }

  std::string ExplainRepair(const versions::Day& day) const {
    const std::string problem =
        absl::StrCat(alias_, " has day ", day.name, " with other rows. ");
    for (const uint64_t number :
         std::views::reverse(standing_.list.aliases.at(alias_))) {
      if (!IsBefore(standing_.list.versions.at(number), day)) continue;
      return absl::StrCat(
          problem, "To replace that day, run `paramo model rollback ",
          job_.table_prefix, " --to ", number, " --alias ", alias_, " --store ",
          job_.release.store,
          "`, repeat this command, and then the commands of the later days");
    }
    return problem +
           "It has no earlier version of this generation to return to, so to "
           "replace that day, raise release.generation and give the first run "
           "the files of all days";
  }

  bool IsBefore(const versions::Version& version,
                const versions::Day& day) const {
    const versions::Days& days = standing_.days.days;
    const auto place = std::ranges::find(days, day);
    if (version.generation != standing_.days.generation) return false;
    return version.last_days.empty() ||
           std::find(days.begin(), place, version.last_days.back()) != place;
  }

  // A generation's first run has the files of many days under one name.
  void CompareWithEarlierGenerations() {
    const auto is_own = [this](const versions::Day& day) {
      return HasSameRows(day) ||
             (!day.name.empty() && day.name == input_.day.name);
    };
    if (std::ranges::none_of(standing_.days.earlier, is_own)) return;
    standing_.refusal = absl::StrCat(
        alias_, " had day ", input_.day.Label(),
        " in an earlier generation, so the first run of generation ",
        job_.release.generation,
        " may have trained its rows. To train them anyway, ", HowToAccept());
  }

  absl::Status CompareWithRollbacks() {
    const versions::VersionList& list = standing_.list;
    if (standing_.is_new_model && WasGenerationPromoted()) {
      standing_.refusal = absl::StrCat(
          alias_, " was moved back from generation ", job_.release.generation,
          " of the model; return to the earlier job file, or raise "
          "release.generation again");
      return absl::OkStatus();
    }
    if (const versions::Days* group = FindOwnGroup()) {
      const versions::Day& first = group->front();
      RefuseRolledBack(HasSameRows(first)
                           ? "correct its rows"
                           : "first correct day " + first.Label());
      return absl::OkStatus();
    }
    for (const versions::Version* old : model::ListOldRollbacks(list, alias_)) {
      PARAMO_ASSIGN_OR_RETURN(
          model::SavedModel saved,
          model::ReadSavedVersion(registry_, *old, job_.table_prefix));
      PARAMO_ASSIGN_OR_RETURN(const bool has_day,
                              HasTrainedFiles(saved, input_.data));
      if (has_day && !standing_.is_new_model) {
        RefuseRolledBack("correct its rows");
      }
    }
    return absl::OkStatus();
  }

  bool WasGenerationPromoted() const {
    const versions::VersionList& list = standing_.list;
    return std::ranges::any_of(list.history, [&](const auto& move) {
      const auto version = list.versions.find(move.to);
      return move.alias == alias_ && version != list.versions.end() &&
             version->second.generation == job_.release.generation;
    });
  }

  const versions::Days* FindOwnGroup() const {
    const auto groups = standing_.list.rolled_back.find(alias_);
    if (groups == standing_.list.rolled_back.end()) return nullptr;
    for (const uint64_t digest : input_.data.digests) {
      if (const auto* group = FindRolledBack(groups->second, digest)) {
        return group;
      }
    }
    return nullptr;
  }

  void RefuseRolledBack(const std::string& remedy) {
    standing_.refusal = absl::StrCat(
        alias_, " was moved back from day ", input_.day.Label(), "; ", remedy,
        ". To train these rows anyway, ", HowToAccept());
  }

  bool HasSameRows(const versions::Day& day) const {
    return input_.data.digests.contains(day.rows);
  }

  std::string HowToAccept() const {
    return absl::StrCat("repeat the command with `--accept ",
                        input_.day.Label(), "`");
  }

  const versions::Registry& registry_;
  const JobFile& job_;
  const std::string& alias_;
  const DayInput& input_;
  DayStanding& standing_;
};

}  // namespace

absl::StatusOr<DayInput> IdentifyDay(const versions::Registry& registry,
                                     const JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(const versions::VersionList list, registry.Fetch());
  ColumnSets earlier;
  for (const auto& [number, version] : list.versions) {
    if (version.generation > job.release.generation) continue;
    earlier.emplace(std::from_range, std::views::keys(version.gate.columns));
  }
  DayInput input;
  PARAMO_ASSIGN_OR_RETURN(input.data, ReadDayData(job, earlier));
  input.day = {.name = job.release.day, .rows = input.data.digest};
  input.is_accepted = job.release.accepted_day == input.day.Label();
  PARAMO_ASSIGN_OR_RETURN(const uint64_t test,
                          DigestTestData(job, earlier, job.test_file));
  PARAMO_RETURN_IF_ERROR(CheckReferenceIsHeldOut(job, input.data));
  const std::string text = job.text + "\n" + job.release.day;
  const uint64_t settings =
      Mix64(Mix64(HashBytes64(text.data(), text.size()) + test) +
            input.data.reference_digest);
  input.fingerprint = Mix64(Mix64(input.day.rows) + settings);
  return input;
}

absl::StatusOr<DayStanding> FetchDayStanding(const versions::Registry& registry,
                                             const JobFile& job,
                                             const DayInput& input) {
  DayStanding standing;
  PARAMO_ASSIGN_OR_RETURN(standing.list, registry.Fetch());
  if (standing.list.aliases.contains(job.release.alias)) {
    PARAMO_ASSIGN_OR_RETURN(standing.start,
                            standing.list.Find(job.release.alias));
  }
  PARAMO_RETURN_IF_ERROR(DayJudge(registry, job, input, standing).Run());
  return standing;
}

}  // namespace paramo
