// The versions and aliases of one model as a value, and the changes to it.
// Nothing here does I/O. See docs/formats/versions.md.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/versions/days.h"
#include "common/versions/gate_facts.h"

namespace paramo::versions {

inline constexpr size_t kVersionsMax = 100000;
inline constexpr size_t kAliasesMax = 64;
inline constexpr size_t kMetricsMax = 256;  // of one version
inline constexpr size_t kMetricNameBytesMax = 128;
inline constexpr size_t kNotesBytesMax = 4096;
// Older alias moves are forgotten.
inline constexpr size_t kHistoryMax = 1000;

struct Version {
  uint64_t number = 0;   // from 1; never reused
  std::string snapshot;  // its name in the model's snapshot store
  uint64_t snapshot_id = 0;
  int64_t created_unix_ms = 0;  // time of the cut
  std::optional<uint64_t> step;
  uint64_t rows = 0;
  uint64_t bytes = 0;      // of all files that it needs
  uint64_t new_bytes = 0;  // of the files that it added
  std::map<std::string, double> metrics;
  std::string notes;
  std::string run;  // the label of the run that trained it, if any
  // Equal for versions whose entries have the same names and shapes.
  std::optional<uint64_t> shapes_hash = {};
  // Of the finished run of paramo-worker whose result it is; otherwise 0. `day`
  // is also 0 if the job file had no section `release`.
  uint64_t run_id = 0;
  uint64_t day = 0;
  // Of the model's DayList. `last_days` omits those without a digest.
  Days last_days = {};
  uint64_t day_count = 0;
  uint64_t generation = 1;
  GateFacts gate = {};
};

struct AliasMove {
  std::string alias;
  std::string action;  // "promote", "rollback" or "remove"
  uint64_t from = 0;   // 0 for a new alias
  uint64_t to = 0;     // 0 for a removed alias
  int64_t unix_ms = 0;
  std::string notes;
};

// Errors: INVALID_ARGUMENT unless it matches [a-z][a-z0-9._-]{0,63} and is not
// "latest".
absl::Status CheckAlias(absl::string_view alias);
// Errors: INVALID_ARGUMENT past the limits, for text that is not UTF-8, and for
// a metric that is not finite.
absl::Status CheckAnnotations(const std::map<std::string, double>& metrics,
                              absl::string_view notes);

// Invariants:
// 1. No version's number exceeds `last_number`.
// 2. Each alias has at least one version, and all of them are in `versions`.
struct VersionList {
  uint64_t last_number = 0;
  uint32_t keep = 0;  // newest versions that Expire retains; 0 means all
  std::map<uint64_t, Version> versions;
  // An alias points to its last version. Rollbacks return to the earlier ones.
  std::map<std::string, std::vector<uint64_t>> aliases;
  std::vector<AliasMove> history;  // oldest first
  // By alias. They outlast the alias and the versions that had them.
  std::map<std::string, RolledBackDays> rolled_back;
  // What a list of the recent entries lacks (archive.h), besides history.
  uint64_t archived_versions = 0;
  uint64_t archived_rollbacks = 0;  // earlier versions of aliases

  uint64_t count() const { return versions.size() + archived_versions; }
  bool lacks_versions() const {
    return archived_versions + archived_rollbacks > 0;
  }
  // Whether only the full list can tell what `reference` means.
  bool MayLack(absl::string_view reference) const;

  // `reference` is a decimal number, an alias or "latest".
  // Errors: NOT_FOUND, which says what exists
  absl::StatusOr<Version> Find(absl::string_view reference) const;

  // Returns the version's number. Errors: RESOURCE_EXHAUSTED
  absl::StatusOr<uint64_t> Add(Version version);

  // These complete `move`, whose alias, time and notes the caller sets, and add
  // it to the history. Promoting an alias's own version changes nothing. A
  // rollback undoes one promotion, or all since that of version `to`.
  // Errors: those of CheckAlias, CheckAnnotations and Find
  //         RESOURCE_EXHAUSTED   kAliasesMax
  //         FAILED_PRECONDITION  there is no version to roll back to
  absl::Status Promote(absl::string_view reference, AliasMove& move);
  absl::Status RollBack(AliasMove& move, uint64_t to = 0);
  absl::Status RemoveAlias(AliasMove& move);

  // Removes and returns all versions except the newest `keep`, those of the
  // aliases, and the one that each alias would roll back to. With `keep`, the
  // list must not lack versions.
  std::vector<Version> Expire();
};

}  // namespace paramo::versions
