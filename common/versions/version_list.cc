#include "common/versions/version_list.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/text/unicode.h"

namespace paramo::versions {
namespace {

constexpr size_t kAliasBytesMax = 64;
constexpr absl::string_view kLatest = "latest";

absl::Status NoSuchAlias(const VersionList& list, absl::string_view alias) {
  std::string text =
      absl::StrCat("there is no alias `", Printable(alias), "`; ",
                   list.aliases.empty() ? "`paramo model promote` creates one, "
                                          "and `latest` is the newest version"
                                        : "the aliases are");
  for (const auto& entry : list.aliases) text += " " + entry.first;
  return absl::NotFoundError(text);
}

absl::Status CheckMove(const AliasMove& move) {
  PARAMO_RETURN_IF_ERROR(CheckAlias(move.alias));
  return CheckAnnotations({}, move.notes);
}

template <typename T>
void AppendToHistory(const T& item, std::vector<T>& history) {
  if (history.size() >= kHistoryMax) history.erase(history.begin());
  history.push_back(item);
}

// Call it before `move` is in the history.
void NoteDays(const AliasMove& move, VersionList& list) {
  const auto last =
      std::ranges::find_last(list.history, move.alias, &AliasMove::alias);
  const bool follows_rollback =
      !last.empty() && last.front().action == "rollback";
  const AliasStep step = move.action != "rollback" ? AliasStep::kPromotion
                         : follows_rollback        ? AliasStep::kFurtherRollback
                                                   : AliasStep::kRollback;
  RolledBackDays& groups = list.rolled_back[move.alias];
  NoteAliasStep(step,
                move.from == 0 ? Days() : list.versions.at(move.from).last_days,
                list.versions.at(move.to).last_days, groups);
  if (groups.empty()) list.rolled_back.erase(move.alias);
}

}  // namespace

absl::Status CheckAlias(absl::string_view alias) {
  const auto is_allowed = [](char c) {
    return absl::ascii_islower(c) || absl::ascii_isdigit(c) || c == '.' ||
           c == '_' || c == '-';
  };
  if (alias == kLatest) {
    return absl::InvalidArgumentError(
        "`latest` always means the newest version; choose another alias");
  }
  if (!alias.empty() && alias.size() <= kAliasBytesMax &&
      absl::ascii_islower(alias[0]) &&
      std::all_of(alias.begin(), alias.end(), is_allowed)) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "invalid alias `", Printable(alias), "`; use 1 to ", kAliasBytesMax,
      " characters from a-z, 0-9, `.`, `_` and `-`, starting with a letter"));
}

absl::Status CheckAnnotations(const std::map<std::string, double>& metrics,
                              absl::string_view notes) {
  if (notes.size() > kNotesBytesMax ||
      FindBadText(notes, /*lines=*/true) != absl::string_view::npos) {
    return absl::InvalidArgumentError(absl::StrCat(
        "notes must be UTF-8 text of at most ", kNotesBytesMax, " bytes"));
  }
  if (metrics.size() > kMetricsMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "there are ", metrics.size(), " metrics; the limit is ", kMetricsMax));
  }
  for (const auto& [name, value] : metrics) {
    if (name.empty() || name.size() > kMetricNameBytesMax ||
        FindBadText(name, /*lines=*/false) != absl::string_view::npos) {
      return absl::InvalidArgumentError(
          absl::StrCat("invalid metric name `", Printable(name), "`; use 1 to ",
                       kMetricNameBytesMax, " bytes of printable UTF-8 text"));
    }
    if (!std::isfinite(value)) {
      return absl::InvalidArgumentError(absl::StrCat(
          "metric `", Printable(name), "` is ", value, "; it must be finite"));
    }
  }
  return absl::OkStatus();
}

bool VersionList::MayLack(absl::string_view reference) const {
  uint64_t number = 0;
  return archived_versions > 0 && absl::SimpleAtoi(reference, &number) &&
         number <= last_number && !versions.contains(number);
}

absl::StatusOr<Version> VersionList::Find(absl::string_view reference) const {
  if (versions.empty()) {
    return absl::NotFoundError(
        "no version is published; see `paramo model publish`, or check the "
        "spelling of the store and the model");
  }
  uint64_t number = versions.rbegin()->first;
  if (reference != kLatest && !absl::SimpleAtoi(reference, &number)) {
    const auto alias = aliases.find(std::string(reference));
    if (alias == aliases.end()) return NoSuchAlias(*this, reference);
    number = alias->second.back();
  }
  if (versions.contains(number)) return versions.at(number);
  const bool existed = number > 0 && number <= last_number;
  return absl::NotFoundError(absl::StrCat(
      existed ? "retention has deleted version " : "there is no version ",
      number, existed ? ", or it was not copied to this store" : "",
      "; the newest is ", versions.rbegin()->first));
}

absl::StatusOr<uint64_t> VersionList::Add(Version version) {
  if (count() >= kVersionsMax) {
    return absl::ResourceExhaustedError(
        absl::StrCat("the model has ", kVersionsMax,
                     " versions; delete old ones with `paramo model prune`"));
  }
  version.number = ++last_number;
  versions[last_number] = std::move(version);
  return last_number;
}

absl::Status VersionList::Promote(absl::string_view reference,
                                  AliasMove& move) {
  PARAMO_RETURN_IF_ERROR(CheckMove(move));
  PARAMO_ASSIGN_OR_RETURN(const Version version, Find(reference));
  if (!aliases.contains(move.alias) && aliases.size() >= kAliasesMax) {
    return absl::ResourceExhaustedError(
        absl::StrCat("the model has ", kAliasesMax,
                     " aliases; remove one with `paramo model unalias`"));
  }
  std::vector<uint64_t>& stack = aliases[move.alias];
  move.action = "promote";
  move.from = stack.empty() ? 0 : stack.back();
  move.to = version.number;
  if (move.from == move.to) return absl::OkStatus();
  AppendToHistory(move.to, stack);
  NoteDays(move, *this);
  AppendToHistory(move, history);
  return absl::OkStatus();
}

absl::Status VersionList::RollBack(AliasMove& move, uint64_t to) {
  PARAMO_RETURN_IF_ERROR(CheckMove(move));
  if (!aliases.contains(move.alias)) return NoSuchAlias(*this, move.alias);
  std::vector<uint64_t>& stack = aliases.at(move.alias);
  if (to == 0 && stack.size() < 2) {
    return absl::FailedPreconditionError(absl::StrCat(
        "alias ", move.alias, " has no version to return to from version ",
        stack.back(), "; promote the version that you want"));
  }
  if (to != 0 && !std::ranges::contains(stack, to)) {
    return absl::FailedPreconditionError(absl::StrCat(
        "alias ", move.alias, " cannot return to version ", to,
        ", which is not among its earlier versions; promote that version"));
  }
  move.action = "rollback";
  move.from = stack.back();
  if (to == 0) stack.pop_back();
  while (to != 0 && stack.back() != to) stack.pop_back();
  move.to = stack.back();
  if (move.from == to) return absl::OkStatus();
  NoteDays(move, *this);
  AppendToHistory(move, history);
  return absl::OkStatus();
}

absl::Status VersionList::RemoveAlias(AliasMove& move) {
  PARAMO_RETURN_IF_ERROR(CheckMove(move));
  const auto removed = aliases.extract(move.alias);
  if (removed.empty()) return NoSuchAlias(*this, move.alias);
  move.action = "remove";
  move.from = removed.mapped().back();
  move.to = 0;
  AppendToHistory(move, history);
  return absl::OkStatus();
}

std::vector<Version> VersionList::Expire() {
  if (keep == 0 || versions.size() <= keep) return {};
  std::set<uint64_t> used;
  for (const auto& [alias, stack] : aliases) {
    used.insert(stack.end() - std::min<size_t>(stack.size(), 2), stack.end());
  }
  std::vector<Version> expired;
  const auto newest = std::prev(versions.end(), keep);
  for (auto old = versions.begin(); old != newest; ++old) {
    if (!used.contains(old->first)) expired.push_back(old->second);
  }
  for (const Version& version : expired) versions.erase(version.number);
  for (auto& [alias, stack] : aliases) {
    std::erase_if(stack, [this](uint64_t n) { return !versions.contains(n); });
    stack.erase(std::unique(stack.begin(), stack.end()), stack.end());
  }
  return expired;
}

}  // namespace paramo::versions
